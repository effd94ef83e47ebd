package valuediff

import (
	"bytes"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/musterhq/muster/internal/base/termescape"
)

const (
	maxLineBytes  = 200
	maxValueBytes = 80
	margin        = 24 // unchanged bytes that an excerpt shows next to a change
)

// Excerpts returns two different values as short, quoted strings that differ too. Long values are
// reduced to the part around their first difference.
func Excerpts(old, now []byte) (string, string) {
	from := 0
	if max(len(old), len(now)) > maxValueBytes {
		prefix, _ := commonEnds(old, now)
		from = runeStart(old, max(0, prefix-margin))
	}
	end := func(v []byte) int { return runeStart(v, min(len(v), from+maxValueBytes)) }
	a, b := string(old[from:end(old)]), string(now[from:end(now)])
	quote := strconv.Quote
	if lookAlike(a, b) {
		quote = strconv.QuoteToASCII
	}
	return elide(quote(a), from > 0, end(old) < len(old)), elide(quote(b), from > 0, end(now) < len(now))
}

// SameExceptLineEndings reports whether two values differ at most in the use of CRLF or LF, and in
// the line endings after the last line.
func SameExceptLineEndings(old, now []byte) bool {
	normal := func(v []byte) []byte {
		return bytes.ReplaceAll(bytes.TrimRight(v, "\r\n"), []byte("\r\n"), []byte("\n"))
	}
	return !isBinary(old) && bytes.Equal(normal(old), normal(now))
}

// SameExceptSpace reports whether two values are texts that differ at most in white space.
func SameExceptSpace(old, now []byte) bool {
	if isBinary(old) || isBinary(now) {
		return false
	}
	same, _ := commonEnds(old, now)
	for same < len(old) && !utf8.RuneStart(old[same]) {
		same--
	}
	return withoutSpace(string(old[same:])) == withoutSpace(string(now[same:]))
}

func withoutSpace(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsSpace(r) {
			return -1
		}
		return r
	}, s)
}

// lookAlike reports whether a reader could miss the difference between two short strings.
func lookAlike(a, b string) bool {
	return norm.NFC.String(withoutSpace(a)) == norm.NFC.String(withoutSpace(b)) || termescape.Text(a) == termescape.Text(b)
}

// plainLine returns a line for display, and reports whether it had to be shortened.
func plainLine(line string) (text string, cut bool) {
	line = strings.TrimSuffix(line, "\n")
	end := runeStart(line, min(len(line), maxLineBytes))
	return elide(termescape.Text(line[:end]), false, end < len(line)), end < len(line)
}

// linePair returns a line and its replacement for display. Long lines are reduced to the part that
// differs, and lines that look alike are quoted. The result cut is set if that part is incomplete.
func linePair(old, now string) (pair [2]string, cut bool) {
	from, unchanged := 0, 0
	if max(len(old), len(now)) > maxLineBytes {
		prefix, suffix := commonEnds(old, now)
		from, unchanged = runeStart(old, max(0, prefix-margin)), max(0, suffix-margin)
	}
	var ends [2]int
	for i, line := range [2]string{old, now} {
		ends[i] = runeStart(line, min(len(line)-unchanged, from+maxLineBytes))
		pair[i], cut = line[from:ends[i]], cut || len(line)-unchanged > from+maxLineBytes
	}
	quote := lookAlike(pair[0], pair[1])
	for i, line := range [2]string{old, now} {
		text := termescape.Text(strings.TrimSuffix(pair[i], "\n"))
		if quote {
			text = strconv.QuoteToASCII(pair[i])
		}
		pair[i] = elide(text, from > 0, ends[i] < len(line))
	}
	return pair, cut
}

// runeStart moves the offset i back to the start of a character, if v has one nearby.
func runeStart[S string | []byte](v S, i int) int {
	for k := i; k < len(v) && k >= 0 && k > i-utf8.UTFMax; k-- {
		if utf8.RuneStart(v[k]) {
			return k
		}
	}
	return i
}

func elide(s string, before, after bool) string {
	if before {
		s = "…" + s
	}
	if after {
		s += "…"
	}
	return s
}
