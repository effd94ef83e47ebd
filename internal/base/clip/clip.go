// Package clip shortens text without splitting a UTF-8 character. Limits are in bytes.
package clip

import "strings"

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
