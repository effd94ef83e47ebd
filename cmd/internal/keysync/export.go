package keysync

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"
)

// The words of the file format, which the package comment describes.
const (
	formatName    = "muster-export"
	formatVersion = "1"
	endLine       = "end"
)

// ExportResult describes an export.
type ExportResult struct {
	Revision int64     `json:"revision"`
	Keys     int       `json:"keys"`
	Skipped  []Skipped `json:"skipped"`
	// FlagsHidden is set if the caller may not read Consul's flags, so that the file has none.
	FlagsHidden bool `json:"flags_hidden,omitempty"`
}

// Export writes the keys under prefix to w, at o.Revision. It leaves out leased keys. After an
// error, the output lacks its last line, so [Parse] rejects it.
func (c Cluster) Export(ctx context.Context, w io.Writer, prefix string, o Options) (ExportResult, error) {
	rev, err := c.revision(ctx, prefix)
	if err != nil {
		return ExportResult{}, err
	}
	r := ExportResult{Revision: cmp.Or(o.Revision, rev), Skipped: []Skipped{}}
	l, err := c.At(r.Revision).list(ctx, prefix)
	if err != nil {
		return r, err
	}
	r.FlagsHidden = l.flagsHidden
	out := bufio.NewWriterSize(w, 64<<10)
	writeHeader(out, prefix, r.Revision)
	leased := LeasedNow
	if r.Revision < rev {
		leased = LeasedThen
	}
	var writeErr error
	err = l.each(func(e entry) bool {
		reason := reservedReason(prefix, e.key, o.System)
		if reason == "" && (e.leased() || l.expiringDir(e.key) != "") {
			reason = leased
		}
		if reason != "" {
			r.Skipped = skip(r.Skipped, reason, e.key)
			return true
		}
		if r.Keys++; r.Keys%1024 == 0 && o.Progress != nil {
			o.Progress(r.Keys)
		}
		_, writeErr = out.Write(appendEntry(out.AvailableBuffer(), e))
		return writeErr == nil
	})
	if err := cmp.Or(err, writeErr); err != nil {
		return r, err
	}
	fmt.Fprintln(out, endLine)
	return r, out.Flush()
}

func writeHeader(w io.Writer, prefix string, revision int64) {
	fmt.Fprintf(w, "%s %s\nprefix %q\n# revision %d\n\n", formatName, formatVersion, prefix, revision)
}

func appendEntry(b []byte, e entry) []byte {
	b = strconv.AppendQuote(b, e.key)
	if e.flags != 0 {
		b = strconv.AppendUint(append(b, " flags "...), e.flags, 10)
	}
	b = append(b, " ="...)
	value := string(e.value)
	if !strings.Contains(value, "\n") || !utf8.ValidString(value) {
		return append(appendQuoted(append(b, ' '), value), '\n')
	}
	for line := range strings.Lines(value) {
		// A line with white space at its end is quoted, because editors remove that space.
		switch text, complete := strings.CutSuffix(line, "\n"); {
		case line == "\n":
			b = append(b, "\n  |"...)
		case complete && isPlain(text) && strings.TrimRight(text, " \t") == text:
			b = append(append(b, "\n  | "...), text...)
		default:
			b = appendQuoted(append(b, "\n  "...), line)
		}
	}
	return append(b, '\n')
}

// appendQuoted quotes s, with back quotes if they avoid escapes.
func appendQuoted(b []byte, s string) []byte {
	if strings.ContainsAny(s, `"\`) && isPlain(s) && !strings.Contains(s, "`") {
		return append(append(append(b, '`'), s...), '`')
	}
	return strconv.AppendQuote(b, s)
}

// isPlain reports whether s consists of printable characters and tabs.
func isPlain(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r == utf8.RuneError || r != '\t' && !strconv.IsPrint(r) })
}
