package yamlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/musterhq/muster/internal/textfile"
)

// Kind is what a Value is.
type Kind uint8

// The kinds of values. Nothing is said by a key alone, by ~ and by null.
const (
	Nothing Kind = iota
	Text
	List
	Section
)

func (k Kind) String() string { return [...]string{"nothing", "a value", "a list", "a section"}[k] }

// Value is one place in a file.
type Value struct {
	Kind   Kind
	Line   int
	Text   string  // as typed, without quotation marks
	Quoted bool    // it had some, or was written as a block
	Items  []Value // of a List
	Fields []Field // of a Section, in their order
}

// Field is one of a section.
type Field struct {
	Name string
	Line int
	Value
}

// Field finds one by its name.
func (v *Value) Field(name string) (Field, bool) {
	i := slices.IndexFunc(v.Fields, func(f Field) bool { return f.Name == name })
	if i < 0 {
		return Field{}, false
	}
	return v.Fields[i], true
}

// Error is one thing that is wrong in a file.
type Error struct {
	Line    int
	Field   string // services[0].weight; empty if it is none's
	Problem string // with what is there
	Remedy  string
}

func (e *Error) Error() string {
	s := fmt.Sprintf("line %d: ", e.Line)
	if e.Field != "" {
		s += e.Field + ": "
	}
	return s + e.Problem + ": " + e.Remedy
}

// Parse reads a file with one document. It returns Nothing for an empty file.
func Parse(data []byte) (Value, error) {
	v, err := parseStrict(data)
	if err != nil {
		if repaired, ok := parseRepaired(data); ok {
			return repaired, nil
		}
	}
	return v, err
}

func parseStrict(data []byte) (Value, error) {
	if !bytes.HasPrefix(data, []byte("\xff\xfe")) && !bytes.HasPrefix(data, []byte("\xfe\xff")) { // YAML may be UTF-16, if it says so
		text, err := textfile.Text(data)
		if err != nil {
			return Value{}, err
		}
		data = []byte(text)
	}
	if doc, ok := parseJSON(data); ok {
		return (&resolver{open: map[*yaml.Node]bool{}}).value(doc)
	}
	var found Value
	for d := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var doc yaml.Node
		err := d.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return found, nil
		}
		if err != nil {
			return Value{}, syntaxError(err)
		}
		if err := checkExpansion(&doc); err != nil {
			return Value{}, err
		}
		r := resolver{open: map[*yaml.Node]bool{}}
		v, err := r.value(&doc)
		if err != nil {
			return Value{}, err
		}
		if v.Kind != Nothing && found.Kind != Nothing {
			return Value{}, &Error{Line: v.Line, Problem: "a second document begins", Remedy: "write one, without --- in it"}
		}
		if v.Kind != Nothing {
			found = v
		}
	}
}

// place is where the library found a mistake.
var place = regexp.MustCompile(`^yaml: (?:line (\d+): )?(.*)`)

// syntaxError has the library's message, or a better one for what people do.
func syntaxError(err error) error {
	m := place.FindStringSubmatch(err.Error())
	if m == nil {
		return err
	}
	line, _ := strconv.Atoi(m[1])
	e := &Error{Line: max(line, 1), Problem: m[2], Remedy: "see how the lines around it are written"}
	for _, k := range []struct{ said, problem, remedy string }{
		{"cannot start any token", "a tab, or one of @ ` %, begins something", "indent with spaces, and put text that begins so in quotation marks"},
		{"unknown escape character", `a \ stands in "…"`, `write '…' around text with \ in it`},
		{"mapping values are not allowed", "a colon with a space behind it stands within text, or the indentation is wrong", "put the text in quotation marks, or indent the line as its neighbours"},
		{"did not find expected key", "the indentation is wrong, or something follows a closing quotation mark", "indent the line as its neighbours, and put quotation marks around the whole text"},
		{"unexpected end of stream", "a quotation mark isn't closed", "write it twice to have it in the text"},
		{"unknown anchor", "a * begins the name of an anchor (&) that there isn't", "put text that begins so in quotation marks"},
		{"could not find expected ':'", "a key has no colon", "write key: value, with a space between them"},
		{"did not find expected ',' or", "a list or section in brackets isn't closed, or lacks a comma", "write [a, b] or {a: b, c: d}"},
	} {
		if strings.Contains(m[2], k.said) {
			e.Problem, e.Remedy = k.problem, k.remedy
		}
	}
	return e
}

// resolver turns the library's nodes into Values.
type resolver struct {
	open map[*yaml.Node]bool // those that are being resolved
}

func (r *resolver) value(n *yaml.Node) (Value, error) {
	if r.open[n] {
		return Value{}, &Error{Line: n.Line, Problem: "an anchor (&) contains itself", Remedy: "write it out"}
	}
	r.open[n] = true
	defer delete(r.open, n)
	v := Value{Line: n.Line}
	switch n.Kind {
	case yaml.DocumentNode:
		return r.value(n.Content[0])
	case yaml.AliasNode:
		return r.value(n.Alias)
	case yaml.SequenceNode:
		v.Kind = List
		for _, c := range n.Content {
			item, err := r.value(c)
			if err != nil {
				return v, err
			}
			v.Items = append(v.Items, item)
		}
		return v, nil
	case yaml.MappingNode:
		v.Kind = Section
		return v, r.section(n, &v)
	}
	if n.Tag == "!!null" {
		return v, nil
	}
	if n.Style&yaml.TaggedStyle != 0 && !strings.HasPrefix(n.ShortTag(), "!!") {
		return v, &Error{Line: n.Line, Problem: fmt.Sprintf("%s is not supported", n.Tag), Remedy: "write the value out"}
	}
	v.Kind, v.Text = Text, n.Value
	v.Quoted = n.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle|yaml.LiteralStyle|yaml.FoldedStyle) != 0
	return v, nil
}

// section reads a mapping. What it says itself goes before what it merges (<<).
func (r *resolver) section(n *yaml.Node, v *Value) error {
	var merged []Value
	own := map[string]int{} // the line of each
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, err := r.value(n.Content[i])
		if err != nil {
			return err
		}
		value, err := r.value(n.Content[i+1])
		if err != nil {
			return err
		}
		if n.Style&yaml.FlowStyle != 0 {
			key, value = splitCompact(key, value)
		}
		switch {
		case n.Content[i].Tag == "!!merge":
			if value.Kind == List {
				merged = append(merged, value.Items...)
			} else {
				merged = append(merged, value)
			}
			continue
		case key.Kind == List || key.Kind == Section:
			return &Error{Line: key.Line, Problem: key.Kind.String() + " stands where a name should", Remedy: "write name: value, and {{…}} in quotation marks"}
		case own[key.Text] != 0:
			return &Error{Line: key.Line, Field: key.Text, Problem: fmt.Sprintf("it is in line %d already", own[key.Text]), Remedy: "write it once"}
		}
		own[key.Text] = key.Line
		v.Fields = append(v.Fields, Field{key.Text, key.Line, value})
	}
	for _, m := range merged {
		if m.Kind != Section {
			return &Error{Line: m.Line, Field: "<<", Problem: "it is " + m.Kind.String(), Remedy: "name a section's anchor, as in <<: *name"}
		}
		for _, f := range m.Fields {
			if own[f.Name] == 0 {
				own[f.Name] = f.Line
				v.Fields = append(v.Fields, f)
			}
		}
	}
	return nil
}
