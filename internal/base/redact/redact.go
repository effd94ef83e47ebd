// Package redact keeps credentials in URLs out of text that is logged, stored or shown. It removes
// the parts of each URL that may hold credentials.
package redact

import (
	"net/url"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

const mark = "…"

var (
	userInfo = lazyregexp.New(`://[^\s"]*@`)
	query    = lazyregexp.New(`(/[^\s"?#]*[?#])[^\s"]+`)
	// The patterns for addresses without a scheme or path are stricter, so that text such as
	// "check#1" is left alone.
	bareQuery    = lazyregexp.New(`(\?)[\w%&=][^\s"]*|(:\d+#)[^\s"]+|(#)[^\s"=]*=[^\s"]*`)
	bareUserInfo = lazyregexp.New(`[^\s"/:@]+:[^\s"/]+@([\w.-]+|\[[\w:.]+\])(:\d|/)`)
)

// URL returns s, which is a single URL, path or address, without its user information, query and
// fragment. The argument need not be valid.
func URL(s string) string {
	if scheme, rest, ok := strings.Cut(s, "://"); ok && !strings.ContainsAny(scheme, "?#") {
		// A password may contain any character, so a URL that does not parse may still have one.
		if u, err := url.Parse(s); err != nil || u.User != nil {
			if at := strings.LastIndexByte(rest, '@'); at >= 0 {
				if strings.ContainsAny(rest[:at], "?#") {
					return scheme + "://" + mark
				}
				s = scheme + "://" + mark + rest[at:]
			}
		}
	} else if at := strings.IndexByte(s, '@'); at >= 0 && !strings.ContainsAny(s[:at], "/?#") {
		s = mark + s[at:]
	}
	if i := strings.IndexAny(s, "?#"); i >= 0 && i < len(s)-1 {
		s = s[:i+1] + mark
	}
	return s
}

// Text removes the user information, queries and fragments of all URLs, addresses and paths in a
// message.
func Text(s string) string {
	s = bareQuery.ReplaceAllString(query.ReplaceAllString(s, "${1}"+mark), "${1}${2}${3}"+mark)
	return bareUserInfo.ReplaceAllStringFunc(userInfo.ReplaceAllString(s, "://"+mark+"@"), func(match string) string {
		at := strings.LastIndexByte(match, '@')
		if id, ok := strings.CutPrefix(match[:at], "service:"); ok && !strings.Contains(id, ":") {
			// This is not a password. Consul's default check ID, "service:ID", can look like user
			// information.
			return match
		}
		return mark + match[at:]
	})
}

// minSecret is the minimum length of a value that is redacted. A shorter value is too likely to
// occur in the text by chance.
const minSecret = 6

// Secrets returns the strings in u that [Echoes] should redact: the query, the fragment, and each
// query value in both encoded and decoded form. Some servers also accept ";" between parameters.
func Secrets(u *url.URL) []string {
	secrets := []string{u.RawQuery, u.Fragment}
	pairs := strings.Split(u.RawQuery, "&")
	if strings.Contains(u.RawQuery, ";") {
		pairs = append(pairs, strings.FieldsFunc(u.RawQuery, func(r rune) bool { return r == '&' || r == ';' })...)
	}
	for _, pair := range pairs {
		value := pair[strings.IndexByte(pair, '=')+1:]
		decoded, _ := url.QueryUnescape(value) // empty if invalid
		secrets = append(secrets, value, decoded)
	}
	return secrets
}

// ageKey matches an age private key, or enough of one to matter.
var ageKey = lazyregexp.New(`(?i)AGE-SECRET-KEY-(PQ-)?1[0-9A-Z]{16,}`)

// AgeKeys replaces the age private keys in a message, which may quote a misplaced argument.
func AgeKeys(s string) string { return ageKey.ReplaceAllLiteralString(s, "[private key]") }
