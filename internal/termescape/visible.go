package termescape

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Text is s with all that isn't seen written as Go writes it in quotes: \n, \x1b, \u202e. Bytes that aren't UTF-8 are \x9b.
func Text(s string) string { return show(s, "") }

// Lines is s as Text has it, but for line breaks and tabs, which stay.
func Lines(s string) string { return show(s, "\n\t") }

// seen tells whether a rune is to be seen, or an ordinary space.
func seen(r rune) bool { return unicode.IsGraphic(r) }

func show(s, allowed string) string {
	hidden := func(r rune) bool { return !seen(r) && !strings.ContainsRune(allowed, r) }
	if utf8.ValidString(s) && strings.IndexFunc(s, hidden) < 0 {
		return s
	}
	var b strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		if r == utf8.RuneError && n == 1 || hidden(r) {
			b.WriteString(strings.Trim(strconv.Quote(s[:n]), `"`))
		} else {
			b.WriteString(s[:n])
		}
		s = s[n:]
	}
	return b.String()
}

// argument is one of Fprintf's. It is formatted as it would have been, and then shown.
type argument struct{ value any }

func (a argument) Format(s fmt.State, verb rune) {
	_, _ = io.WriteString(s, Text(fmt.Sprintf(fmt.FormatString(s, verb), a.value)))
}

// Fprintf prints as fmt's does, with the text in each argument in one line and shown. Line breaks belong into the format.
func Fprintf(w io.Writer, format string, args ...any) (int, error) {
	wrap(args)
	return fmt.Fprintf(w, format, args...)
}

// Sprintf is Fprintf into a string.
func Sprintf(format string, args ...any) string {
	wrap(args)
	return fmt.Sprintf(format, args...)
}

func wrap(args []any) {
	for i, a := range args {
		switch a.(type) {
		case int, int64, uint64, bool, float64: // nothing to hide, and a width may be among them
		default:
			args[i] = argument{a}
		}
	}
}

// JSON escapes in encoded JSON what encoding/json leaves as it is and isn't seen. It decodes to the same.
func JSON(encoded []byte) []byte {
	hidden := func(r rune) bool { return r >= 0x7f && !seen(r) }
	text := string(encoded)
	if strings.IndexFunc(text, hidden) < 0 {
		return encoded
	}
	out := make([]byte, 0, len(encoded)+16)
	for _, r := range text {
		switch high, low := utf16.EncodeRune(r); {
		case !hidden(r):
			out = utf8.AppendRune(out, r)
		case r < 0x10000:
			out = fmt.Appendf(out, `\u%04x`, r)
		default:
			out = fmt.Appendf(out, `\u%04x\u%04x`, high, low)
		}
	}
	return out
}

// Log is a log's writer that passes on lines as JSON has them. slog's other form is in quotes, which hide the same.
func Log(w io.Writer) io.Writer { return log{w} }

type log struct{ io.Writer }

func (l log) Write(line []byte) (int, error) {
	if _, err := l.Writer.Write(JSON(line)); err != nil {
		return 0, err
	}
	return len(line), nil
}
