package yamlfile

import (
	"errors"
	"fmt"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/typo"
)

// These match the paths of fields, in all kinds of settings files.
var (
	// freeText matches labels, keys, commands, secrets and contents, which may hold any character.
	freeText = lazyregexp.New(`(?i)(^|\.)(node[-_])?meta$|(^|\.)discovery-password$|\.labels$|` +
		`(^|\.)checks\.(headers|send|exec|expect\.body)$|^templates\.(contents|command|check)$|` +
		`\.permissions\.(key|end)$|^services\..*\.reason$|^dns\..*\.txt$`)
	// commaList matches the lists that may also be written as one value with commas.
	commaList = lazyregexp.New(`(^|\.)(tags|endpoints)$`)
)

// CheckTyping returns an error for each unquoted path or name in a settings file that begins with a
// typographic quote or ends in a comment, and for each unquoted list item with a full-width comma.
// YAML takes these for text, so the setting would name another directory, service or prefix.
//
// isList, which may be nil, reports whether the single value at a path such as "dns.forward" is a
// list. Stored definitions and requests must not be checked.
func (v Value) CheckTyping(isList func(path string) bool) error {
	c := typingCheck{isList: isList}
	c.walk(v, "", false)
	return errors.Join(c.errs...)
}

type typingCheck struct {
	isList func(path string) bool
	errs   []error
}

func (c *typingCheck) walk(v Value, path string, isItem bool) {
	if freeText.MatchString(path) {
		return
	}
	if v.Kind == Text && !v.Quoted {
		c.check(v.Line, path, v.Text, isItem || commaList.MatchString(path) || (c.isList != nil && c.isList(path)))
	}
	for _, item := range v.Items {
		c.walk(item, path, true)
	}
	for _, f := range v.Fields {
		if !f.nameQuoted {
			c.check(f.Line, path, f.Name, false)
		}
		c.walk(f.Value, strings.TrimPrefix(path+"."+f.Name, "."), false)
	}
}

func (c *typingCheck) check(line int, path, text string, isList bool) {
	problem, remedy := typo.Punctuation(text, isList)
	if !isList && typo.HasComment(text) {
		problem, remedy = "ends in a comment", "put a space before the #"
	}
	if problem != "" {
		remedy += `, or put "…" around the value if it is right`
		c.errs = append(c.errs, &Error{line, clip(path), fmt.Sprintf("%q %s", clip(text), problem), remedy})
	}
}
