package keysync

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// A parser reads Muster's export format, which the package comment describes.
type parser struct {
	file  File
	next  func(line string) error // parses the next line; nil after the last one
	parts bool                    // the last entry's value continues on indented lines
	empty bool                    // no such line has followed yet
}

func parseExport(text string, maxKeys int) (*File, error) {
	p := new(parser)
	p.next = p.version
	number := 0
	for line := range strings.Lines(text) {
		number++
		line, complete := strings.CutSuffix(line, "\n")
		if trimmed := strings.TrimSpace(line); trimmed == "" || trimmed[0] == '#' {
			continue
		}
		if p.next == nil {
			return nil, fmt.Errorf("line %d follows the line %q: move it before that line", number, endLine)
		}
		switch err := p.next(line); {
		case len(p.file.entries) > maxKeys:
			return nil, tooManyKeys(maxKeys)
		case err != nil && !complete && number > 1:
			return nil, fmt.Errorf("%w: it ends within line %d; export or copy it again", ErrTruncated, number)
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
	}
	if p.next != nil {
		return nil, fmt.Errorf("%w: its last line is not %q; export or copy it again", ErrTruncated, endLine)
	}
	return &p.file, nil
}

func (p *parser) version(line string) error {
	words := strings.Fields(line)
	switch {
	case len(words) != 2 || words[0] != formatName:
		return errors.New("this is not an export: use a file from 'muster ctl export' or 'consul kv export'")
	case words[1] != formatVersion:
		return fmt.Errorf("the file has format version %.20q, but this release reads version %s: use a newer release", words[1], formatVersion)
	}
	p.next = p.prefix
	return nil
}

func (p *parser) prefix(line string) error {
	quoted, found := strings.CutPrefix(line, "prefix ")
	prefix, rest, ok := cutQuoted(quoted)
	if !found || !ok || rest != "" {
		return errors.New(`expected the prefix, as in: prefix "/shop/"`)
	}
	p.file.Prefix, p.next = prefix, p.body
	return nil
}

func (p *parser) body(line string) error {
	switch {
	case line[0] == ' ' || line[0] == '\t':
		return p.part(strings.TrimLeft(line, " \t"))
	case p.empty:
		return fmt.Errorf(`the key %s above has no value: write "" for an empty value`, Display(p.last().key))
	case strings.TrimSpace(line) == endLine:
		p.next = nil
		return nil
	}
	return p.entry(line)
}

func (p *parser) last() *entry { return &p.file.entries[len(p.file.entries)-1] }

var errValue = errors.New(`a value must be one quoted string, in which a backslash is written \\ and a quotation mark \"`)

func (p *parser) entry(line string) error {
	key, rest, ok := cutQuoted(line)
	between, rest, found := strings.Cut(rest, "=")
	if !ok || !found {
		return errors.New(`expected an entry, as in: "key" = "value"`)
	}
	e := entry{key: key}
	if words := strings.Fields(between); len(words) > 0 {
		var err error
		if e.flags, err = strconv.ParseUint(words[len(words)-1], 10, 64); err != nil || len(words) != 2 || words[0] != "flags" {
			return errors.New(`expected flags, as in: "key" flags 42 = "value"`)
		}
	}
	p.parts = strings.TrimSpace(rest) == ""
	p.empty = p.parts
	if !p.parts {
		value, rest, ok := cutQuoted(rest)
		if !ok || rest != "" {
			return errValue
		}
		e.value = []byte(value)
	}
	p.file.entries = append(p.file.entries, e)
	return e.check()
}

// part parses an indented line, without its indentation.
func (p *parser) part(line string) error {
	if !p.parts {
		return errors.New(`an indented line must follow a line that ends in "="`)
	}
	p.empty = false
	e := p.last()
	if text, ok := strings.CutPrefix(line, "|"); ok {
		e.value = append(append(e.value, strings.TrimPrefix(text, " ")...), '\n')
		return nil
	}
	text, rest, ok := cutQuoted(line)
	if !ok || rest != "" {
		return errValue
	}
	e.value = append(e.value, text...)
	return nil
}

// cutQuoted unquotes the string at the start of s, and returns what follows it. It ignores white
// space around both.
func cutQuoted(s string) (text, rest string, ok bool) {
	s = strings.TrimSpace(s)
	quoted, err := strconv.QuotedPrefix(s)
	if err != nil || s[0] == '\'' {
		return "", "", false
	}
	text, err = strconv.Unquote(quoted)
	return text, strings.TrimSpace(s[len(quoted):]), err == nil
}
