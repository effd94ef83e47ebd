package ctl

import (
	"encoding/json"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/termescape"
)

// Printer writes results in one format.
type Printer interface {
	// Accepts returns an error if the format does not support the result's type. Commands call it
	// before sending any request.
	Accepts(result) error
	Print(result) error
}

// A result is the output of a command. Every result supports the simple and fields formats.
type result interface {
	simple(*text)
	fields(*text)
}

// These interfaces are implemented by results that support the optional output formats.
type (
	jsonForm  interface{ json(hex bool) any }
	tableForm interface {
		table() (header []string, rows [][]string)
	}
	protoForm interface{ message() proto.Message }
)

func newPrinter(format string, w io.Writer, hex bool) (Printer, error) {
	switch format {
	case "simple":
		return &simplePrinter{newText(w, hex)}, nil
	case "fields":
		return &fieldsPrinter{newText(w, hex)}, nil
	case "json":
		return &jsonPrinter{w: w, hex: hex}, nil
	case "protobuf":
		return &protoPrinter{w}, nil
	case "table":
		return &tablePrinter{w}, nil
	}
	return nil, &failure{
		code: exitFeature, text: "unsupported output format",
		hint: fmt.Sprintf("unknown output format %s; set -w to simple, fields, json, protobuf or table", format),
	}
}

// unsupported returns an error that lists the formats that r supports.
func unsupported(format string, r result) error {
	known := "simple, fields"
	if _, ok := r.(jsonForm); ok {
		known += ", json"
	}
	if _, ok := r.(tableForm); ok {
		known += ", table"
	}
	if _, ok := r.(protoForm); ok {
		known += ", protobuf"
	}
	return &failure{
		code: exitFeature, text: format + " not supported as output format", hint: "no request was sent; this command supports -w " + known,
	}
}

// A text is a writer for lines of output. It remembers the first write error.
type text struct {
	w        io.Writer
	hex      bool
	terminal bool // w is a terminal, which interprets control characters
	err      error
}

func newText(w io.Writer, hex bool) text { return text{w: w, hex: hex, terminal: isTerminal(w)} }

// printf escapes its arguments, so that user-supplied text cannot control the terminal or forge a
// line.
func (t *text) printf(format string, args ...any) {
	if t.err == nil {
		_, t.err = termescape.Fprintf(t.w, format, args...)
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

type simplePrinter struct{ text }

func (p *simplePrinter) Accepts(result) error { return nil }

func (p *simplePrinter) Print(r result) error {
	r.simple(&p.text)
	return p.err
}

type fieldsPrinter struct{ text }

func (p *fieldsPrinter) Accepts(result) error { return nil }

func (p *fieldsPrinter) Print(r result) error {
	r.fields(&p.text)
	return p.err
}

type jsonPrinter struct {
	w   io.Writer
	hex bool
}

func (p *jsonPrinter) Accepts(r result) error {
	if _, ok := r.(jsonForm); !ok {
		return unsupported("json", r)
	}
	return nil
}

func (p *jsonPrinter) Print(r result) error {
	f, ok := r.(jsonForm)
	if !ok {
		return unsupported("json", r)
	}
	return writeJSON(p.w, f.json(p.hex))
}

func writeJSON(w io.Writer, value any) error {
	b, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("cannot write the output as JSON: %w", err)
	}
	_, err = w.Write(append(termescape.JSON(b), '\n'))
	return err
}

type protoPrinter struct{ w io.Writer }

func (p *protoPrinter) Accepts(r result) error {
	if _, ok := r.(protoForm); !ok {
		return unsupported("protobuf", r)
	}
	return nil
}

func (p *protoPrinter) Print(r result) error {
	f, ok := r.(protoForm)
	if !ok {
		return unsupported("protobuf", r)
	}
	b, err := proto.Marshal(f.message())
	if err != nil {
		return fmt.Errorf("cannot write the output as protobuf: %w", err)
	}
	_, err = p.w.Write(b)
	return err
}
