package yamlfile

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/parse"
)

// These match the places where YAML has a colon or a comma.
var (
	fullWidthColon = lazyregexp.New(`((?:^\s*(?:- +)?|[{,，]\s*)"?[\w./-]+"?)：`)
	fullWidthComma = lazyregexp.New(`([!-~])，(\s*[!-~]|\s*$)`)
)

// findFullWidth returns an Error for the first line on which an ASCII colon or comma in place of a
// full-width one would repair the syntax or change the structure, or nil.
func findFullWidth(text string) error {
	const maxLines = 10 // each costs a parse

	typed := strings.SplitAfter(text, "\n")
	lines := make([]string, len(typed))
	var changed []int
	for i, line := range typed {
		lines[i] = fullWidthComma.ReplaceAllString(fullWidthColon.ReplaceAllString(line, "$1: "), "$1, $2")
		if lines[i] != line && len(changed) < maxLines {
			changed = append(changed, i)
		}
	}
	if changed == nil {
		return nil
	}
	meant, err := parseLenient([]byte(strings.Join(lines, "")))
	if err != nil {
		return nil
	}

	for _, i := range changed {
		got, err := parseLenient([]byte(strings.Join(lines[:i], "") + typed[i] + strings.Join(lines[i+1:], "")))
		if err == nil && got.hasShapeOf(meant) {
			continue
		}
		character := "，"
		if fullWidthColon.MatchString(typed[i]) {
			character = "："
		}
		return &Error{
			Line: i + 1, Problem: "the line contains " + character + ", which YAML treats as text",
			Remedy: parse.FullWidth(character) + " and a space, here and on any later lines",
		}
	}
	return nil
}

// hasShapeOf reports whether v equals other, apart from the text of its keys and values.
func (v Value) hasShapeOf(other Value) bool {
	return v.Kind == other.Kind && slices.EqualFunc(v.Items, other.Items, Value.hasShapeOf) &&
		slices.EqualFunc(v.Fields, other.Fields, func(a, b Field) bool { return a.hasShapeOf(b.Value) })
}
