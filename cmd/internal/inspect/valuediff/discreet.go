package valuediff

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// The functions in this file describe a change for a log, whose readers may have no right to the
// value.

// A Func describes the change of a value: it is [Of], [ChangedLines] or [Places].
type Func func(old, now []byte) Diff

// Places returns a line for each JSON field or run of lines that differs, and quotes no value. All
// lines have the Op "@".
func Places(old, now []byte) (d Diff) {
	a, b, isJSON := decodeBoth(old, now)
	switch {
	case bytes.Equal(old, now):
		return d
	case isJSON:
		d.addFields("", a, b)
	case isBinary(old) || isBinary(now):
		d.add("@", "changed: binary data")
	default:
		_, _, edits, first := d.compareLines(unifyLineEndings(old), unifyLineEndings(now))
		for _, e := range edits {
			switch {
			case e.Start == e.End:
				d.addPlace("added", nameLines(first+e.ReplStart, e.ReplEnd-e.ReplStart))
			case e.ReplStart == e.ReplEnd:
				d.addPlace("removed", nameLines(first+e.Start, e.End-e.Start))
			default:
				d.addPlace("changed", nameLines(first+e.ReplStart, e.ReplEnd-e.ReplStart))
			}
		}
	}
	return d.orFormatting()
}

// ChangedLines is like [Of], but quotes no unchanged line. Nor does it quote a line that differs only
// in its line ending, or a JSON field that has only moved, gained a comma or been indented anew.
func ChangedLines(old, now []byte) (d Diff) {
	a, b, isJSON := decodeBoth(old, now)
	switch {
	case bytes.Equal(old, now):
		return d
	case isJSON:
		d.addText(canonicalLines(a), canonicalLines(b), 0)
	case isBinary(old) || isBinary(now):
		d.addBytes(old, now)
	default:
		d.addText(unifyLineEndings(old), unifyLineEndings(now), 0)
	}
	return d.orFormatting()
}

var (
	// setting matches "name: value" and "name = value". A name is short, in one case and without
	// digits, so that a token or a password is not taken for one.
	setting = lazyregexp.New(`^(?:- |export )?(?:[a-z_.-]{1,16}|[A-Z_]{1,16})(?::\s+|\s*=\s*)([^=].*)$`)
	// prose matches a comment of plain words. Any other comment may be a disabled setting.
	prose = lazyregexp.New(`^(?:#|//|;) [A-Za-z ,.]*$`)
)

// Quotable returns the parts of a value that an error about it may quote, and a log must not. No
// piece of the secrets may appear. They omit the names of fields and comments in prose, whose words a
// useful error shares. In a text, those can only be guessed, so their lines must not appear whole.
func Quotable(value []byte) (secrets, lines []string) {
	var walk func(v any)
	walk = func(v any) {
		switch v := v.(type) {
		case map[string]any:
			walk(slices.Collect(maps.Values(v)))
		case []any:
			for _, item := range v {
				walk(item)
			}
		case json.Number:
			secrets = append(secrets, v.String())
		case string:
			secrets = append(append(secrets, v), strings.FieldsFunc(v, separatesWords)...)
		}
	}

	if v, ok := decode(value); ok {
		walk(v)
		return secrets, nil
	}
	text := strings.TrimSpace(string(value))
	if !strings.Contains(text, "\n") { // may be a bare password, whatever it looks like
		walk(text)
		return secrets, nil
	}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch m := setting.FindStringSubmatch(line); {
		case prose.MatchString(line):
			lines = append(lines, line)
		case m == nil:
			walk(line)
		default:
			lines = append(lines, line)
			walk(m[1])
		}
	}
	return secrets, lines
}

func separatesWords(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune(`"'=:,;&?@/{}[]()<>`, r)
}

// orFormatting completes the diff of two different values.
func (d Diff) orFormatting() Diff {
	if len(d.Lines) == 0 {
		d.addPlace("changed", "only the formatting")
	}
	return d
}

func (d *Diff) addPlace(verb, place string) {
	text, _ := plainLine(verb + ": " + place)
	d.add("@", text)
}

// addFields adds the paths of the fields at and below path in which two JSON values differ.
func (d *Diff) addFields(path string, old, now any) {
	a, namesA := children(path, old)
	b, namesB := children(path, now)
	if a == nil || reflect.TypeOf(old) != reflect.TypeOf(now) {
		if !reflect.DeepEqual(old, now) {
			d.addPlace("changed", path)
		}
		return
	}

	for _, name := range namesA {
		if child, kept := b[name]; kept {
			d.addFields(name, a[name], child)
		} else {
			d.addPlace("removed", name)
		}
	}
	for _, name := range namesB {
		if _, existed := a[name]; !existed {
			d.addPlace("added", name)
		}
	}
}

// children returns the members of an object or array by their paths, and those paths in order. It
// returns nil for any other value.
func children(path string, v any) (byPath map[string]any, paths []string) {
	byPath = map[string]any{}
	add := func(child string, value any) { byPath[child], paths = value, append(paths, child) }

	switch v := v.(type) {
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			if name == "" || strings.ContainsAny(name, ".[") {
				add(fmt.Sprintf("%s[%q]", path, name), v[name])
			} else {
				add(strings.TrimPrefix(path+"."+name, "."), v[name])
			}
		}
	case []any:
		for i, item := range v {
			add(fmt.Sprintf("%s[%d]", path, i), item)
		}
	default:
		return nil, nil
	}
	return byPath, paths
}

func nameLines(first, count int) string {
	if count == 1 {
		return fmt.Sprintf("line %d", first)
	}
	return fmt.Sprintf("lines %d-%d", first, first+count-1)
}

// decodeBoth decodes two JSON objects, or two JSON arrays.
func decodeBoth(old, now []byte) (a, b any, ok bool) {
	a, okA := decode(old)
	b, okB := decode(now)
	return a, b, okA && okB && reflect.TypeOf(a) == reflect.TypeOf(b)
}

// decode decodes a JSON object or array that can be indented cheaply.
func decode(value []byte) (v any, ok bool) {
	value = bytes.TrimSpace(value)
	if len(value) > maxJSON || !isShallow(value) || !json.Valid(value) || (value[0] != '{' && value[0] != '[') {
		return nil, false
	}
	decoder := json.NewDecoder(bytes.NewReader(value))
	decoder.UseNumber()
	err := decoder.Decode(&v)
	return v, err == nil
}

// canonicalLines puts each element of a JSON value on a line, sorted by name and without a comma.
func canonicalLines(v any) []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(v) // it was decoded from JSON
	return bytes.ReplaceAll(out.Bytes(), []byte(",\n"), []byte("\n"))
}

// unifyLineEndings ends each line of a text with LF.
func unifyLineEndings(text []byte) []byte {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")) // a copy
	if len(text) > 0 && !bytes.HasSuffix(text, []byte("\n")) {
		text = append(text, '\n')
	}
	return text
}
