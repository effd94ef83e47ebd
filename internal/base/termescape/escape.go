package termescape

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Text returns s with non-printing characters and invalid UTF-8 escaped as in a Go string literal,
// for example \n, \x1b, \u202e and \x9b.
func Text(s string) string { return escape(s, "") }

// Lines is like [Text], but keeps newlines and tabs.
func Lines(s string) string { return escape(s, "\n\t") }

func escape(s, allowed string) string {
	hidden := func(r rune) bool { return !unicode.IsGraphic(r) && !strings.ContainsRune(allowed, r) }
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

// An argument wraps a formatting operand, and escapes it after it is formatted.
type argument struct{ value any }

func (a argument) Format(s fmt.State, verb rune) {
	_, _ = io.WriteString(s, Text(fmt.Sprintf(fmt.FormatString(s, verb), a.value)))
}

// Fprintf is like [fmt.Fprintf], but applies [Text] to each formatted argument. A newline in an
// argument is escaped, so any real newlines must be in the format string. Fprintf modifies the
// slice args.
func Fprintf(w io.Writer, format string, args ...any) (int, error) {
	wrapArgs(args)
	return fmt.Fprintf(w, format, args...)
}

// Sprintf is like [Fprintf], but returns a string.
func Sprintf(format string, args ...any) string {
	wrapArgs(args)
	return fmt.Sprintf(format, args...)
}

func wrapArgs(args []any) {
	for i, a := range args {
		switch a.(type) {
		case int, int64, uint64, bool, float64:
			// The types in this case need no escaping. An int must not be wrapped for another
			// reason too: it may supply the width for a verb such as %*d.
		default:
			args[i] = argument{a}
		}
	}
}

// JSON escapes the non-printing characters that encoding/json leaves unescaped. The result decodes
// to the same value.
func JSON(encoded []byte) []byte {
	hidden := func(r rune) bool { return r >= 0x7f && !unicode.IsGraphic(r) }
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

// Log returns a writer that applies [JSON] to each log line, to escape non-printing characters.
// Logs in slog's text format do not need it, because that format escapes them already.
func Log(w io.Writer) io.Writer { return logWriter{w} }

type logWriter struct{ io.Writer }

func (l logWriter) Write(line []byte) (int, error) {
	if _, err := l.Writer.Write(JSON(line)); err != nil {
		return 0, err
	}
	return len(line), nil
}

// WriteJSON writes value as one line of JSON, escaped as by [JSON].
func WriteJSON(w io.Writer, value any) error {
	b, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("cannot write the output as JSON: %w", err)
	}
	_, err = w.Write(append(JSON(b), '\n'))
	return err
}
