package termescape

import (
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// controlSequence matches the terminal sequences that set colours or move the cursor.
var controlSequence = lazyregexp.New("\x1b\\[[0-9;?]*[A-Za-z]")

// Strip removes invalid UTF-8, terminal control sequences, and control and formatting characters
// from s. It keeps newlines and tabs.
func Strip(s string) string {
	return strings.Map(func(r rune) rune {
		if r != '\n' && r != '\t' && (unicode.IsControl(r) || unicode.Is(unicode.Cf, r)) {
			return -1
		}
		return r
	}, controlSequence.ReplaceAllString(strings.ToValidUTF8(s, ""), ""))
}
