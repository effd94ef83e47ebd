package ctl

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/termescape"
)

// A result is the output of a command. Every result supports the simple and fields formats. It also
// supports json, for which the result itself is encoded unless it is a jsonForm. A result that
// embeds a protobuf message supports protobuf, and a tableForm supports table.
type result interface {
	simple(*text)
	fields(*text)
}

type (
	jsonForm  interface{ json(hex bool) any }
	tableForm interface {
		table() (header []string, rows [][]string)
	}
)

// checkFormat returns an error if results of r's type cannot be printed in the format. Commands call
// it before sending any request.
func checkFormat(format string, r result) error {
	supported := []string{"simple", "fields", "json"}
	if _, ok := r.(tableForm); ok {
		supported = append(supported, "table")
	}
	if _, ok := r.(proto.Message); ok {
		supported = append(supported, "protobuf")
	}
	switch {
	case slices.Contains(supported, format):
		return nil
	case format == "table" || format == "protobuf":
		return &failure{
			code: exitFeature, text: format + " not supported as output format",
			hint: "no request was sent; this command supports -w " + strings.Join(supported, ", "),
		}
	}
	return &failure{
		code: exitFeature, text: "unsupported output format",
		hint: fmt.Sprintf("unknown output format %s; set -w to simple, fields, json, protobuf or table", format),
	}
}

// print writes r in a format that checkFormat has accepted.
func (t *text) print(format string, r result) error {
	switch format {
	case "simple":
		r.simple(t)
	case "fields":
		r.fields(t)
	case "json":
		if f, ok := r.(jsonForm); ok {
			return termescape.WriteJSON(t.w, f.json(t.hex))
		}
		return termescape.WriteJSON(t.w, r)
	case "protobuf":
		return writeProto(t.w, r.(proto.Message))
	case "table":
		return writeTable(t.w, r.(tableForm))
	}
	return t.err
}

// A text is a writer for lines of output. It remembers the first write error.
type text struct {
	w        io.Writer
	hex      bool
	terminal bool // w is a terminal, which interprets control characters
	// interactive is set if a person reads w and has chosen no format. Otherwise a script may be
	// reading, so both output streams must keep their form.
	interactive bool
	err         error
	// headings, if not nil, gets the names of a list's columns.
	headings io.Writer
}

// heading names the columns of the rows that follow, unless there are none or it has already done so.
func (t *text) heading(rows int, columns ...string) {
	if t.headings != nil && rows > 0 {
		fmt.Fprintln(t.headings, strings.ToUpper(strings.Join(columns, ", ")))
		t.headings = nil
	}
}

// list is like rows, but also names the columns. Commands inherited from etcdctl do not use it.
func (t *text) list(f tableForm) {
	header, rows := f.table()
	t.heading(len(rows), header...)
	t.rows(f)
}

func newText(w io.Writer, hex bool) *text { return &text{w: w, hex: hex, terminal: terminal.Is(w)} }

// printf escapes its arguments, so that user-supplied text cannot control the terminal or forge a
// line.
func (t *text) printf(format string, args ...any) {
	if t.err == nil {
		_, t.err = termescape.Fprintf(t.w, format, args...)
	}
}

// printEach calls t.printf once for each value.
func printEach[T any](t *text, format string, values []T) {
	for _, value := range values {
		t.printf(format, value)
	}
}

// data writes a key or a value, followed by a newline. On a terminal, it writes the result of
// escape(b). Otherwise it writes the raw bytes, which scripts need.
func (t *text) data(b []byte, escape func(string) string) {
	s := string(b)
	if t.hex {
		s = hexBytes(b)
	} else if t.terminal {
		s = escape(s)
	}
	if t.err == nil {
		_, t.err = io.WriteString(t.w, s+"\n")
	}
}

func (t *text) key(b []byte) { t.data(b, termescape.Text) }

// value writes a value. It keeps line breaks, because a value may be a whole file.
func (t *text) value(b []byte) { t.data(b, termescape.Lines) }

func writeProto(w io.Writer, m proto.Message) error {
	b, err := proto.Marshal(m)
	if err != nil {
		return fmt.Errorf("cannot write the output as protobuf: %w", err)
	}
	_, err = w.Write(b)
	return err
}
