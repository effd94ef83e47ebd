// Package checkreason shortens the reason of a failing HTTP check for display. The console applies
// the same rule, and both are tested with testdata/cases.json.
package checkreason

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// StartingPrefix begins the reason of an instance whose checks have not passed yet.
const StartingPrefix = "waiting for the health check to pass for the first time: "

// maxBody is the length limit of a displayed body, in characters.
const maxBody = 80

// htmlPage matches the beginning of an HTML page or fragment, which may be cut inside its first
// tag. Other markup, such as <error>no database</error>, does not match.
var htmlPage = lazyregexp.New(`(?i)^(?:<\?xml[^>]*> ?)?<(?:!|(?:[?a-z][^>]*)?$|` +
	`(?:html|head|body|title|meta|link|script|style|div|span|center|h[1-6]|p|pre|br|b|a)[ />])`)

// Shorten returns an instance's health reason, or a check's output, without the bulk of an HTTP
// response body. It drops an HTML page, and puts any other body on one line of at most 80
// characters. It returns all other text unchanged, including a sentence that quotes a reason.
func Shorten(reason string) string {
	end := summaryEnd(reason)
	if end < 0 {
		return reason
	}

	summary, body := reason[:end], strings.TrimPrefix(reason[end:], ":")
	body = strings.TrimLeft(body, " \t\r\n\ufeff")
	if strings.ContainsAny(body, "\t\r\n") { // a stored reason is already on one line
		body = strings.Join(strings.Fields(body), " ")
	}
	if body == "" || (body[0] == '<' && htmlPage.MatchString(body)) {
		return summary
	}

	if utf8.RuneCountInString(body) > maxBody {
		body = strings.TrimRight(string([]rune(body)[:maxBody-1]), " ") + "…"
	}
	return summary + ": " + body
}

// summaryEnd returns the index of the separator before an HTTP check's body, or -1 if there is no
// such body. A reason has this form, and a check's output has a newline in place of the last colon:
//
//	[StartingPrefix][CHECK: ]503 from URL[, expected 200]: BODY
func summaryEnd(reason string) int {
	rest := strings.TrimPrefix(reason, StartingPrefix)
	if word, after, _ := strings.Cut(rest, " "); strings.HasSuffix(word, ":") {
		rest = after
	}
	if len(rest) < 3 || strings.Trim(rest[:3], "0123456789") != "" || !strings.HasPrefix(rest[3:], " from http") {
		return -1
	}

	for i := len(reason) - len(rest); i < len(reason); i++ {
		switch tail := reason[i:]; {
		case tail[0] == '\n', strings.HasPrefix(tail, ": "), tail == ":":
			return i
		case strings.HasPrefix(tail, ", truncated: "): // an error follows, and no body
			return -1
		case tail[0] == '"' && strings.HasSuffix(reason[:i], " doesn't match "):
			pattern, err := strconv.QuotedPrefix(tail) // it may contain a separator
			if err != nil {
				return -1
			}
			i += len(pattern) - 1
		}
	}
	return -1
}
