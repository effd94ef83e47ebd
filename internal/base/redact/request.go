package redact

import (
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// The functions in this file are for the description of a request that its author reads back and
// compares. Unlike URL and Text, they keep the parts that do not look like credentials.

// minPathToken is the length from which a word with a digit in a path is taken for a secret. It is
// the length of the last group of a UUID.
const minPathToken = 12

var (
	secretWord = lazyregexp.New(`(?i)pass|pw|secret|token|key|auth|cred|sess|sig|cookie|jwt|bearer|login|access`)
	// shortName includes all names of one letter, which say nothing about their values.
	shortName   = lazyregexp.New(`(?i)^(code|pin|sid|otp|.)$`)
	plainHeader = lazyregexp.New(
		`(?i)^(accept(-\w+)?|content-type|cache-control|host|user-agent|x-forwarded-(for|host|proto))$`)
	plainValue = lazyregexp.New(`^(.?|true|false)$`)
	parameter  = lazyregexp.New(`[^?#&]+`)
	word       = lazyregexp.New(`[^\s"]+`)
	// tokenShape matches hexadecimal and base64url text. A name of that shape seldom has more than
	// one irregularity.
	tokenShape   = lazyregexp.New(`^[\w-]{10,}$`)
	irregularity = lazyregexp.New(`\d[a-zA-Z]|[a-z][A-Z]{2}`)
)

// Target is like [URL], but keeps harmless parameters, and also removes tokens from the path.
func Target(s string) string {
	base, parameters := cutParameters(s, URL)
	segments := strings.Split(base, "/")
	first := 1
	if strings.Contains(base, "://") {
		first = 3
	}

	for i := first; i < len(segments); i++ {
		named := i > first && secretWord.MatchString(segments[i-1])
		if hasToken(segments[i]) || (named || strings.Contains(segments[i], "=")) && looksSecret(segments[i]) {
			segments[i] = mark
		}
	}
	return strings.Join(segments, "/") + parameters
}

// Note is like [Text], but keeps harmless parameters.
func Note(s string) string {
	return word.ReplaceAllStringFunc(s, func(w string) string {
		if Text(w) == w {
			return w
		}
		base, parameters := cutParameters(w, Text)
		return base + parameters
	})
}

// Header returns the value of an HTTP header, unless it may be a credential.
func Header(name, value string) string {
	if plainHeader.MatchString(name) {
		return Note(value)
	}
	return namedValue(name, value)
}

// Body returns s, unless any part of it may be a credential.
func Body(s string) string {
	if looksSecret(s) || secretWord.MatchString(s) {
		return mark
	}
	return s
}

// Arguments returns a command line with only its program, because any argument may be a password.
func Arguments(args []string) []string {
	if len(args) == 0 {
		return nil
	}
	program, _, hasMore := strings.Cut(args[0], " ")
	if hasMore {
		program += " " + mark
	}
	return append([]string{program}, slices.Repeat([]string{mark}, len(args)-1)...)
}

// cutParameters splits s before its query or fragment, and redacts both parts. The argument strict
// is URL or Text.
func cutParameters(s string, strict func(string) string) (base, parameters string) {
	at := strings.IndexAny(s, "?#")
	// Before an @, the character may belong to a password.
	if at < 0 || strings.Contains(s[at:], "@") {
		return strict(s), ""
	}

	return strict(s[:at]), parameter.ReplaceAllStringFunc(s[at:], func(pair string) string {
		name, value, named := strings.Cut(pair, "=")
		if !named || hasToken(name) || strings.Trim(value, "=") == "" { // base64 ends with =
			return Body(pair)
		}
		if decoded, err := url.QueryUnescape(name); err == nil {
			return name + "=" + namedValue(decoded, value)
		}
		return mark
	})
}

func namedValue(name, value string) string {
	named := secretWord.MatchString(name) || shortName.MatchString(name)
	if named && !plainValue.MatchString(value) || looksSecret(value) {
		return mark
	}
	return value
}

func looksSecret(s string) bool { return len(Parts(s)) > 0 || userInfo.MatchString(s) }

// hasToken reports whether s looks random, or has a word that is too long for a name.
func hasToken(s string) bool {
	if tokenShape.MatchString(s) && len(irregularity.FindAllString(s, 2)) == 2 {
		return true
	}
	return slices.ContainsFunc(strings.FieldsFunc(s, isNotAlphanumeric), func(w string) bool {
		return len(w) >= 2*minPathToken || len(w) >= minPathToken && strings.ContainsAny(w, "0123456789")
	})
}
