package yamlfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/files/textfile"
)

// Kind is the type of a Value.
type Kind uint8

// The kinds of Value. A key without a value has the kind Nothing, as do the values "~" and "null".
const (
	Nothing Kind = iota
	Text
	List
	Section
)

func (k Kind) String() string { return [...]string{"nothing", "a value", "a list", "a section"}[k] }

// A Value is a node of a parsed document.
type Value struct {
	Kind   Kind
	Line   int
	Text   string  // original text, without quotation marks
	Quoted bool    // the scalar was quoted or written as a block
	Items  []Value // elements of a List
	Fields []Field // fields of a Section, in order
}

// A Field is a key of a Section with its value.
type Field struct {
	Name string
	Line int
	Value

	nameQuoted bool
}

// Field returns the field with the given name.
func (v *Value) Field(name string) (Field, bool) {
	i := slices.IndexFunc(v.Fields, func(f Field) bool { return f.Name == name })
	if i < 0 {
		return Field{}, false
	}
	return v.Fields[i], true
}

// An Error describes one problem in a file.
type Error struct {
	Line    int
	Field   string // such as services[0].weight; may be empty
	Problem string // describes the problem, including the offending value
	Remedy  string
}

func (e *Error) Error() string {
	s := fmt.Sprintf("line %d: ", e.Line)
	if e.Field != "" {
		s += e.Field + ": "
	}
	return s + e.Problem + ": " + e.Remedy
}

// Parse parses a file that contains one document. For an empty file it returns a Value of kind
// Nothing. A caller that refuses the result should pass its error through [Explain].
func Parse(data []byte) (Value, error) {
	v, err := parseLenient(data)
	if err != nil {
		return v, cmp.Or(findLeftover(string(data)), err)
	}
	return v, nil
}

func parseLenient(data []byte) (Value, error) {
	v, err := parseStrict(data)
	if err != nil {
		if repaired, ok := parseRepaired(textfile.Decode(data)); ok {
			return repaired, nil
		}
	}
	return v, err
}

func parseStrict(data []byte) (Value, error) {
	text, err := textfile.Text(data)
	if err != nil {
		return Value{}, err
	}
	data = []byte(text)
	if doc, ok := parseJSON(data); ok {
		return resolve(doc)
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
		v, err := resolve(&doc)
		if err != nil {
			return Value{}, err
		}
		if v.Kind != Nothing && found.Kind != Nothing {
			return Value{}, &Error{Line: v.Line, Problem: "the file contains a second YAML document", Remedy: "remove the --- separator and keep one document"}
		}
		if v.Kind != Nothing {
			found = v
		}
	}
}

// libraryError matches the line number and message of the YAML library's errors.
var libraryError = lazyregexp.New(`^yaml: (?:line (\d+): )?(.*)`)

const unclosedQuote = "a quotation mark isn't closed"

// syntaxError converts a library error to an Error, with a clearer message for common mistakes.
func syntaxError(err error) error {
	m := libraryError.FindStringSubmatch(err.Error())
	if m == nil {
		return err
	}
	line, _ := strconv.Atoi(m[1])
	e := &Error{Line: max(line, 1), Problem: m[2], Remedy: "check the syntax of this line and the lines around it"}
	for _, k := range []struct{ match, problem, remedy string }{
		{"cannot start any token", "a tab, @, ` or % is not allowed here", "indent with spaces, and quote text that starts with one of these characters"},
		{"unknown escape character", `a \ inside "…" is not a valid escape`, `write '…' around text that contains \`},
		{"mapping values are not allowed", "a colon with a space after it appears in unquoted text, or the indentation is wrong", "put the text in quotation marks, or fix the indentation"},
		{"did not find expected key", "the indentation is wrong, or something follows a closing quotation mark", "fix the indentation, or put quotation marks around the whole text"},
		{"unexpected end of stream", unclosedQuote, "close it, or double it to include it in the text"},
		{"unknown anchor", "a * begins an alias, but there is no anchor (&) with that name", "put text that starts with * in quotation marks"},
		{"could not find expected ':'", "a key has no colon", "use the form key: value, with a space after the colon"},
		{"did not find expected ',' or", "a list or section in brackets isn't closed, or lacks a comma", "use the form [a, b] or {a: b, c: d}"},
	} {
		if strings.Contains(m[2], k.match) {
			e.Problem, e.Remedy = k.problem, k.remedy
		}
	}
	return e
}

// resolve converts a node that has passed checkExpansion to a Value.
func resolve(n *yaml.Node) (Value, error) {
	v := Value{Line: n.Line}
	switch n.Kind {
	case yaml.DocumentNode:
		return resolve(n.Content[0])
	case yaml.AliasNode:
		return resolve(n.Alias)
	case yaml.SequenceNode:
		v.Kind = List
		for _, c := range n.Content {
			item, err := resolve(c)
			if err != nil {
				return v, err
			}
			v.Items = append(v.Items, item)
		}
		return v, nil
	case yaml.MappingNode:
		v.Kind = Section
		return v, resolveSection(n, &v)
	}
	if n.Tag == "!!null" {
		return v, nil
	}
	if n.Style&yaml.TaggedStyle != 0 && !strings.HasPrefix(n.ShortTag(), "!!") {
		return v, &Error{Line: n.Line, Problem: fmt.Sprintf("%s is not supported", n.Tag), Remedy: "replace the tag with a literal value"}
	}
	v.Kind, v.Text = Text, n.Value
	if n.Tag == "!!binary" && n.Decode(&v.Text) != nil {
		return v, &Error{Line: n.Line, Problem: "the text after !!binary is not base64", Remedy: "remove the tag"}
	}
	v.Quoted = n.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle|yaml.LiteralStyle|yaml.FoldedStyle) != 0
	return v, nil
}

// resolveSection resolves a mapping. Its own keys take precedence over merged keys (<<).
func resolveSection(n *yaml.Node, v *Value) error {
	var merged []Value
	seen := map[string]int{} // line of each key
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, err := resolve(n.Content[i])
		if err != nil {
			return err
		}
		value, err := resolve(n.Content[i+1])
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
			return &Error{Line: key.Line, Problem: key.Kind.String() + " cannot be used as a key", Remedy: "use the form name: value, and put {{…}} in quotation marks"}
		case seen[key.Text] != 0:
			return &Error{Line: key.Line, Field: key.Text, Problem: fmt.Sprintf("already defined on line %d", seen[key.Text]), Remedy: "remove the duplicate key"}
		}
		seen[key.Text] = key.Line
		v.Fields = append(v.Fields, Field{key.Text, key.Line, value, key.Quoted})
	}
	for _, m := range merged {
		if m.Kind != Section {
			return &Error{Line: m.Line, Field: "<<", Problem: "found " + m.Kind.String(), Remedy: "expected the alias of a section, as in <<: *name"}
		}
		for _, f := range m.Fields {
			if seen[f.Name] == 0 {
				seen[f.Name] = f.Line
				v.Fields = append(v.Fields, f)
			}
		}
	}
	return nil
}
