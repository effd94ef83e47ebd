// Package clip shortens text without splitting a UTF-8 character. Limits are in bytes.
package clip

import (
	"strings"
	"unicode/utf8"
)

const ellipsis = "…"

// Valid returns at most the first n bytes of s, without invalid UTF-8.
func Valid(s string, n int) string { return strings.ToValidUTF8(s[:min(len(s), n)], "") }

// After returns s unchanged if it has at most n bytes, and otherwise Valid(s, n) and an ellipsis.
func After(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return Valid(s, n) + ellipsis
}

// Within is like [After], but the ellipsis counts towards n, which must be at least 3.
func Within(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return After(s, n-len(ellipsis))
}

// Bytes returns at most the first n bytes of b, which may be binary and so keeps invalid UTF-8.
func Bytes(b []byte, n int) []byte {
	end := min(len(b), n)
	for end < len(b) && end > max(0, n-utf8.UTFMax) && !utf8.RuneStart(b[end]) {
		end--
	}
	return b[:end]
}
