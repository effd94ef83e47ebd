package redact

import (
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// minOpaque is the length from which a token is taken for a secret even if it has only letters.
const minOpaque = 16

var (
	// namedSecret matches a value whose name suggests a credential, in a form, JSON, YAML or XML.
	namedSecret = lazyregexp.New(
		`(?i)(?:(?:pass|pwd|secret|token|key|auth|credential|session|signature)[\w-]*["']?\s*[:=>]|bearer )\s*` +
			`(?:"((?:\\.|[^"\\])*)"|'([^']*)'|(?:bearer[ +]|basic[ +])?([^\s&;,<"{\[]+))`)
	unlikeWord = lazyregexp.New(`[0-9!#$%*@^~]|[a-z][A-Z]`)
)

// Parts returns the parts of s that may be credentials, for [Echoes]. They are the values with
// names such as "password", and the tokens that do not look like ordinary words.
func Parts(s string) (parts []string) {
	decoded := layer{[]byte(s), make([]span, len(s))}.unescape().text
	for _, text := range slices.Compact([]string{s, string(decoded)}) {
		for _, match := range namedSecret.FindAllStringSubmatch(text, -1) {
			parts = append(parts, match[1]+match[2]+match[3])
		}
		// Punctuation may be part of a secret or separate two of them, so the text is split both ways.
		for _, token := range append(strings.FieldsFunc(text, isSeparator), strings.FieldsFunc(text, isNotAlphanumeric)...) {
			if len(token) >= minOpaque || len(token) >= minSecret && unlikeWord.MatchString(token) {
				parts = append(parts, token)
			}
		}
	}
	return parts
}

// exceptionName matches the start of a text such as "KeyError: 'id'", which names no credential.
var exceptionName = lazyregexp.New(`^\w+(?:Error|Exception):`)

// Error is like [Note], but also removes the values with names such as "password". It is for the
// error of a program whose secrets are unknown.
func Error(s string) string {
	return namedSecret.ReplaceAllStringFunc(Note(s), func(match string) string {
		if exceptionName.MatchString(match) {
			return match
		}
		return match[:strings.IndexAny(match, ":=> ")+1] + mark
	})
}

func isSeparator(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune(`"'&;,:=<>{}[]()\`, r)
}

func isNotAlphanumeric(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
