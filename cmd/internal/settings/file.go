package settings

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/registry"
)

const (
	version      = "1"
	maxFileBytes = 32 << 20
)

// A File is a wanted state.
type File struct {
	sections
	dcLine int
	lines  map[object]int
}

// An object names an entry of a section.
type object struct{ section, name string }

// Mistakes is an error that lists what is wrong with a file. Each item names its line.
type Mistakes []error

func (m Mistakes) Error() string { return errors.Join(m...).Error() }

// add records the errors that err joins. An error without a line gets the given place.
func (m *Mistakes) add(line int, place string, err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok && hasLine(err) {
		for _, part := range joined.Unwrap() {
			m.add(line, place, part)
		}
	} else if hasLine(err) {
		*m = append(*m, err)
	} else if err != nil {
		*m = append(*m, fmt.Errorf("line %d: %.200s: %w", line, place, err))
	}
}

func hasLine(err error) bool { return errors.As(err, new(*yamlfile.Error)) }

func (m Mistakes) err() error {
	if len(m) == 0 {
		return nil
	}
	return m
}

func fieldError(f yamlfile.Field, problem, remedy string) error {
	return &yamlfile.Error{Line: f.Line, Field: fmt.Sprintf("%.200s", f.Name), Problem: problem, Remedy: remedy}
}

// Parse reads a file, and checks all that does not depend on a cluster.
func Parse(r io.Reader) (*File, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxFileBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("the file exceeds %d MiB: give each section its own file", maxFileBytes>>20)
	}
	doc, err := yamlfile.Parse(data)
	if err != nil {
		return nil, err
	}
	if err := checkFrame(doc); err != nil {
		return nil, yamlfile.Explain(data, err)
	}

	// No value in this file is a path, and most may be lists.
	if err := doc.CheckTyping(func(string) bool { return true }); err != nil {
		return nil, err
	}

	p := parser{file: File{dcLine: doc.Line, lines: map[object]int{}}}
	p.requireValues(doc)
	if len(p.mistakes) == 0 {
		for _, f := range doc.Fields {
			p.mistakes.add(f.Line, f.Name, p.parseField(f))
		}
	}
	if len(p.mistakes) > 0 {
		p.mistakes[0] = yamlfile.Explain(data, p.mistakes[0])
	}
	return &p.file, p.mistakes.err()
}

// checkFrame checks the version and the end marker. Since both are required, either may come last, and
// a program that sorts the keys still writes a file whose truncation shows.
func checkFrame(doc yamlfile.Value) error {
	v, ok := doc.Field("version")
	if !ok {
		return &yamlfile.Error{
			Line: max(doc.Line, 1), Problem: "the file has no version",
			Remedy: "begin it with 'version: 1', as in the output of 'muster ctl settings'",
		}
	}
	if v.Text != version {
		return fieldError(v, fmt.Sprintf("%.20q is not supported", v.Text), "use version 1, or a newer muster")
	}

	end, _ := doc.Field("end")
	if isEnd, _ := parse.Bool(end.Text); !isEnd {
		return &yamlfile.Error{
			Line: lastLine(doc), Problem: "the file has no end marker, and may be truncated",
			Remedy: "if it is complete, make 'end: true' its last line",
		}
	}
	if last := doc.Fields[len(doc.Fields)-1]; last.Name != end.Name && last.Name != v.Name {
		return fieldError(last, "this follows the end marker", "move 'end: true' to the last line")
	}
	return nil
}

func lastLine(v yamlfile.Value) int {
	if len(v.Fields) == 0 {
		return v.Line
	}
	last := v.Fields[len(v.Fields)-1]
	return max(last.Line, lastLine(last.Value))
}

type parser struct {
	file     File
	mistakes Mistakes
}

// requireValues rejects missing values. An unset variable in a template must not withdraw rights, or
// select a default that grants more.
func (p *parser) requireValues(v yamlfile.Value) {
	for _, f := range v.Fields {
		if f.Kind == yamlfile.Nothing {
			p.mistakes.add(f.Line, f.Name, errors.New("the value is missing: to mean none, write {} or []"))
		}
		p.requireValues(f.Value)
	}
	for _, item := range v.Items {
		if item.Kind == yamlfile.Nothing || (item.Kind == yamlfile.Text && item.Text == "") {
			p.mistakes.add(item.Line, "an item is empty", errors.New("remove it, or give it a value"))
		}
		p.requireValues(item)
	}
}

// requireTexts does the same for a quoted variable in an entry of rights, where "" has no meaning.
func requireTexts(entry yamlfile.Field) error {
	for _, f := range entry.Fields {
		if f.Kind == yamlfile.Text && strings.TrimSpace(f.Text) == "" {
			return fieldError(f, "the value is empty", "to mean none, remove the field")
		}
	}
	return nil
}

func (p *parser) parseField(f yamlfile.Field) (err error) {
	switch to := &p.file; f.Name {
	case "version", "end":
	case "dc":
		to.dcLine = f.Line
		to.dc, err = registry.ParseDC(f.Text)
	case Roles:
		to.roles, err = parseSection(p, f, parseRole)
	case Groups:
		to.groups, err = parseSection(p, f, parseGroup)
	case Holders:
		to.holders, err = parseSection(p, f, parseHolder)
	case Services:
		to.services, err = parseSection(p, f, parsePolicy)
	case DNS:
		to.dns, err = parseSection(p, f, parseRecords)
	case Quotas:
		to.quotas, err = parseSection(p, f, parseQuota)
	default:
		err = errors.New("unknown section: use dc, roles, host-groups, holders, services, dns or quotas")
	}
	return err
}

var errNotSection = errors.New("expected key-value pairs, as in {name: value}")

// parseSection parses each entry with a function that returns the object's canonical name.
func parseSection[T any](
	p *parser, section yamlfile.Field, parseEntry func(yamlfile.Field) (string, T, error),
) (map[string]T, error) {
	if section.Kind != yamlfile.Section {
		return nil, errNotSection
	}

	objects := map[string]T{}
	for _, entry := range section.Fields {
		name, value, err := parseEntry(entry)
		if line, ok := p.file.lines[object{section.Name, name}]; ok && err == nil {
			err = fmt.Errorf("line %d has another spelling of this name: merge the entries", line)
		}
		p.mistakes.add(entry.Line, section.Name+": "+entry.Name, err)
		objects[name], p.file.lines[object{section.Name, name}] = value, entry.Line
	}
	return objects, nil
}

// parseTTL parses a number of seconds, or a duration.
func parseTTL(f yamlfile.Field) (uint32, error) {
	n, err := parse.Seconds(f.Text)
	if err != nil || n != int64(uint32(n)) {
		return 0, fieldError(f, fmt.Sprintf("invalid value %.60q", f.Text), "use whole seconds, such as 60 or 5m")
	}
	return uint32(n), nil
}

func sortedKeys[T any](m map[string]T) []string { return slices.Sorted(maps.Keys(m)) }

// union returns the distinct items of the lists, sorted.
func union(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}
