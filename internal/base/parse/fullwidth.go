package parse

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// In Chinese or Japanese prose, these characters follow a word that is not ASCII.
var fullWidth = lazyregexp.New(`(^|[!-~])([：，])( ?[!-~]|$)`)

// FullWidth returns advice if s has a full-width colon or comma where the ASCII character was
// probably meant, and otherwise "". Input methods for Chinese and Japanese type these by default.
// They are valid in keys and values, so the advice may explain an error, but must not cause one.
func FullWidth(s string) string {
	switch m := fullWidth.FindStringSubmatch(s); {
	case m == nil || strings.Contains(s, "full-width"): // s may be a message that has the advice
		return ""
	case m[2] == "：":
		return "replace the full-width colon (：) with an ASCII colon (:)"
	}
	return "replace the full-width comma (，) with an ASCII comma (,)"
}

var toASCII = strings.NewReplacer("： ", ":", "：", ":", "， ", ",", "，", ",")

// FullWidthName returns a warning with the corrected value if s, which names services, has a
// full-width colon or comma, and otherwise "". Unlike keys and values, names are not prose.
func FullWidthName(s string) string {
	corrected := toASCII.Replace(s)
	if corrected == s {
		return ""
	}
	return fmt.Sprintf("the full-width punctuation in %q is taken as part of a service's name; did you mean %q?",
		s, corrected)
}
