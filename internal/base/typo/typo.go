// Package typo recognizes settings that are evidently mistyped. Its callers know which values are
// paths, names or lists, and which are free text.
package typo

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// Word processors and input methods put these in place of " and '.
const quotes = "“”„‟‘’‚‛«»＂＇"

var (
	openingQuote = lazyregexp.New(`^\s*[` + quotes + `]`)
	// This also matches what systemd makes of a comment after a quoted or empty value.
	comment = lazyregexp.New(`[ \t]#|#[ \t]`)
)

// HasComment reports whether a path or name ends in a comment.
func HasComment(s string) bool { return comment.MatchString(s) && !exists(s) }

// Punctuation returns the problem and the remedy if a value begins with a typographic quote, or if
// one of a list's items does so or contains a full-width comma. Otherwise both are empty.
func Punctuation(s string, isList bool) (problem, remedy string) {
	items := []string{s}
	if isList {
		items = strings.Split(s, ",")
	}
	for _, item := range items {
		switch quote := strings.TrimSpace(openingQuote.FindString(item)); {
		case quote != "" && !exists(item):
			return "begins with a typographic quote (" + quote + ")", "remove the quotes"
		case isList && strings.Contains(item, "，") && !exists(item):
			return "contains a full-width comma (，)", "separate the items with an ASCII comma (,)"
		}
	}
	return "", ""
}

// exists reports whether s is in use as it stands: as a path, as the name in a member's default data
// directory, or as a path whose odd characters are all in a directory that exists.
func exists(s string) bool {
	paths := []string{s, s + ".muster", s + ".etcd"}
	if dir, base := filepath.Split(filepath.Clean(s)); !strings.ContainsAny(base, "#，"+quotes) {
		paths = append(paths, dir)
	}
	return slices.ContainsFunc(paths, func(path string) bool {
		_, err := os.Stat(path)
		return err == nil
	})
}

// Distance counts the insertions, deletions, replacements and swaps of neighbours that turn a into b.
func Distance(a, b string) int {
	d := make([][]int, len(a)+1) // d[i][j] is the distance between a[:i] and b[:j]
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			default:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-1][j-1])
				if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
					d[i][j] = min(d[i][j], 1+d[i-2][j-2])
				}
			}
		}
	}
	return d[len(a)][len(b)]
}
