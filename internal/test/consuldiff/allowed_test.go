package consuldiff

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// A rule allows a difference that docs/reference/consul.md describes.
type rule struct {
	row string // the first cell of the row that describes the difference
	// The patterns must match the whole text. An empty pattern matches any text.
	where          string // the route and the field, separated by a space
	item           string
	consul, muster string
	// when, if set, must also hold.
	when condition
	// diverges is set if the servers hold different data afterwards, which ends the sequence.
	diverges bool

	compiled map[string]*regexp.Regexp
}

func (r *rule) allows(d difference, sent []string) bool {
	return r.matches(r.where, d.route()+" "+d.field) && r.matches(r.item, d.item) &&
		r.matches(r.consul, d.consul) && r.matches(r.muster, d.muster) && (r.when == nil || r.when(d, sent))
}

func (r *rule) matches(pattern, text string) bool {
	if pattern == "" {
		return true
	}
	if r.compiled == nil {
		r.compiled = map[string]*regexp.Regexp{}
	}
	if r.compiled[pattern] == nil {
		r.compiled[pattern] = regexp.MustCompile(`(?s)^(?:` + pattern + `)$`)
	}
	return r.compiled[pattern].MatchString(text)
}

func TestEveryAllowedDifferenceIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/consul.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Differences from Consul\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, r := range rules() {
		if !strings.Contains(section, "\n| "+r.row+" | ") {
			t.Errorf("the differences in docs/reference/consul.md have no row %q", r.row)
		}
	}
}
