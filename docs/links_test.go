package docs

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

// anchors returns the anchors that GitHub gives a page's headings, without the numbers of duplicates.
func anchors(page string) (found []string) {
	punctuation := regexp.MustCompile(`[^\pL\pN _-]`)
	inCode := false
	for line := range strings.Lines(page) {
		inCode = inCode != strings.HasPrefix(line, "```")
		if !inCode && strings.HasPrefix(line, "#") {
			title := strings.ToLower(strings.TrimSpace(strings.TrimLeft(line, "#")))
			found = append(found, strings.ReplaceAll(punctuation.ReplaceAllString(title, ""), " ", "-"))
		}
	}
	return found
}

// Released binaries, alerts and packages link to the manual on the main branch.
func TestReleasedLinksStillWork(t *testing.T) {
	for link := range strings.FieldsSeq(string(must.Have(os.ReadFile("testdata/released-links.txt"))(t))) {
		name, anchor, hasAnchor := strings.Cut(link, "#")
		page, err := os.ReadFile(name)
		if err != nil {
			t.Errorf("a release links to %s: %v", link, err)
		} else if hasAnchor && !slices.Contains(anchors(string(page)), anchor) {
			t.Errorf("a release links to %s, but the page has no such heading", link)
		}
	}
}
