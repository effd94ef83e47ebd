package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestOnlyListedBreaksPass(t *testing.T) {
	recorded := Offer{"a": "int"}
	for name, c := range map[string]struct {
		current, breaks Offer
		want            string
	}{
		"added":                  {current: Offer{"a": "int", "b": "int"}},
		"removed":                {want: "a was removed"},
		"changed":                {current: Offer{"a": "bool"}, want: "a has changed"},
		"removed and listed":     {breaks: Offer{"go a": "step"}},
		"changed and listed":     {current: Offer{"a": "bool"}, breaks: Offer{"go a": "step"}},
		"listed as another kind": {breaks: Offer{"http a": "step"}, want: "a was removed"},
		"unchanged and listed":   {current: recorded, breaks: Offer{"go a": "step"}, want: "is no break"},
		"unknown and listed":     {current: recorded, breaks: Offer{"go b": "step"}, want: "is no break"},
	} {
		got := strings.Join(compare(Go, recorded, c.current, c.breaks), "\n")
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestEachBreakQuotesItsUpgradeStep(t *testing.T) {
	changelog := string(must.Get(os.ReadFile("../../../CHANGELOG.md")))
	newest := strings.Split(changelog, "\n## ")[1]
	_, steps, _ := strings.Cut(newest, "\n### Upgrade\n")
	steps, _, _ = strings.Cut(steps, "\n### ")

	for line, quote := range readPrevious(t, breaksFile) {
		if quote == "" || !strings.Contains(steps, quote) {
			t.Errorf("breaks.txt lists %q, but the newest upgrade steps in CHANGELOG.md lack %q", line, quote)
		}
	}
}

func TestOnlyThePreviousInterfaceIsRecorded(t *testing.T) {
	for _, path := range must.Get(filepath.Glob("*/*.txt")) {
		release, name := filepath.Dir(path), filepath.Base(path)
		if release != Previous(t) && name != "stored.txt" {
			t.Errorf("%s records an older release's interface: delete it", path)
		}
	}
}
