package yamlfile

import (
	"cmp"
	"errors"
	"slices"
	"sort"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// This file recognizes what a web page, a chat or a merge leaves in a file. All of it is valid
// inside a value, so it only explains why a file was refused, and never refuses one.

// Explain returns err, a reader's reason for refusing the parsed data. If the data has a misplaced
// non-breaking space, a full-width colon or comma, a code fence or a conflict marker, the result
// reports that first. Such a file may be valid YAML, but does not mean what it seems to.
func Explain(data []byte, err error) error {
	if err == nil {
		return nil
	}
	if _, syntax := parseLenient(data); syntax != nil {
		return err // Parse has explained it
	}

	if cause := findLeftover(string(data)); cause != nil {
		return errors.Join(cause, err)
	}
	return err
}

// findLeftover returns an Error for a leftover outside the values and comments of text, or nil.
func findLeftover(text string) error {
	text = strings.TrimPrefix(text, "\ufeff")
	if line := findOutsideQuotes(text, conflictMarker); line > 0 {
		return &Error{
			Line: line, Problem: "the file contains a conflict marker from a merge",
			Remedy: "keep one version, and remove the lines that start with <<<<<<<, ======= and >>>>>>>",
		}
	}
	if line := findOutsideQuotes(text, codeFence); line > 0 {
		return &Error{
			Line: line, Problem: "the file contains a Markdown code fence",
			Remedy: "remove the fences, and keep only the YAML between them",
		}
	}
	if line := findMisplacedSpace(text); line > 0 {
		return &Error{
			Line: line, Problem: "the line contains a non-breaking space, which YAML does not treat as a space",
			Remedy: "remove it or type an ordinary space, here and on any later lines",
		}
	}
	return findFullWidth(text)
}

// An indented line may belong to a block of text, so these match only in the first column, or for a
// fence at the start of the file.
var (
	conflictMarker = lazyregexp.New(`(?m)^(<{7}|={7}|>{7})( .*)?\r?$`)
	codeFence      = lazyregexp.New(`(?m)(\A\s*|^)(\x60{3,}|~{3,})[ \w]*\r?$`)
)

// findOutsideQuotes returns the line of the first match that is not in quoted text, or 0.
func findOutsideQuotes(text string, pattern *lazyregexp.Regexp) int {
	const maxMatches = 10 // each costs a parse
	for _, match := range pattern.FindAllStringIndex(text, maxMatches) {
		_, err := parseStrict([]byte(text[:match[0]]))
		if e := (*Error)(nil); !errors.As(err, &e) || e.Problem != unclosedQuote {
			return 1 + strings.Count(text[:match[1]], "\n")
		}
	}
	return 0
}

var ordinarySpaces = strings.NewReplacer("\u00a0", " ", "\u2007", " ", "\u202f", " ")

// findMisplacedSpace returns the first line on which an ordinary space in place of a non-breaking
// one would repair the syntax or change the structure, or 0.
func findMisplacedSpace(text string) int {
	plain := ordinarySpaces.Replace(text)
	if plain == text {
		return 0
	}

	meant, remaining := parseLenient([]byte(plain))
	lines := strings.SplitAfter(text, "\n")
	// harms reports whether the file is worse if lines[:i+1] keep their non-breaking spaces.
	harms := func(i int) bool {
		mixed := strings.Join(lines[:i+1], "") + ordinarySpaces.Replace(strings.Join(lines[i+1:], ""))
		got, err := parseLenient([]byte(mixed))
		if remaining != nil {
			var first, later *Error
			return errors.As(err, &first) && errors.As(remaining, &later) && first.Line < later.Line
		}
		return err != nil || !got.resembles(meant)
	}
	if harms(len(lines) - 1) {
		return 1 + sort.Search(len(lines), harms)
	}

	// Ordinary spaces may break the syntax, as they do before a key that must not be indented.
	if v, err := parseLenient([]byte(text)); err == nil && remaining != nil {
		return v.findIndentedKey()
	}
	return 0
}

// findIndentedKey returns the line of the first key that starts with a non-breaking space, or 0.
func (v Value) findIndentedKey() (line int) {
	for _, item := range v.Items {
		line = cmp.Or(line, item.findIndentedKey())
	}
	for _, f := range v.Fields {
		if line == 0 && !strings.HasPrefix(f.Name, " ") && strings.HasPrefix(ordinarySpaces.Replace(f.Name), " ") {
			return f.Line
		}
		line = cmp.Or(line, f.findIndentedKey())
	}
	return line
}

// resembles reports whether v equals plain, apart from quoted text and the kind of its spaces.
func (v Value) resembles(plain Value) bool {
	return v.Kind == plain.Kind && v.Quoted == plain.Quoted &&
		(v.Quoted || ordinarySpaces.Replace(v.Text) == plain.Text) &&
		slices.EqualFunc(v.Items, plain.Items, Value.resembles) &&
		slices.EqualFunc(v.Fields, plain.Fields, func(a, b Field) bool {
			return ordinarySpaces.Replace(a.Name) == ordinarySpaces.Replace(b.Name) && a.resembles(b.Value)
		})
}
