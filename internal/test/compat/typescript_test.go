package compat

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	tsComment = regexp.MustCompile(`(?s)/\*.*?\*/`)
	tsAlias   = regexp.MustCompile(`^type (\w+) = (.*);`)
	tsClass   = regexp.MustCompile(`^declare class (\w+)([^{]*) \{(.*)\}`)
	tsMethod  = regexp.MustCompile(`^([\w ]+)(<.*?>)?\((.*)\)$`)
)

// declarations describes the types and classes that tsc generates. Each parameter and option has
// its own entry, so that a new optional one changes no other entry.
type declarations struct {
	offer   Offer
	aliases map[string]string
}

func describeTypeScript(t *testing.T, source string) Offer {
	t.Helper()
	source = strings.Join(strings.Fields(tsComment.ReplaceAllString(source, "")), " ")
	source = strings.ReplaceAll(source, "Record<string, unknown>", "{ [key: string]: unknown; }")
	d := declarations{Offer{}, map[string]string{}}
	var classes [][]string
	for _, export := range strings.Split(source, "export ")[1:] {
		if alias := tsAlias.FindStringSubmatch(export); alias != nil {
			d.aliases[alias[1]] = splitOutsideBrackets(alias[2], ';')[0]
		} else if class := tsClass.FindStringSubmatch(export); class != nil {
			classes = append(classes, class)
		} else {
			t.Fatalf("extend describeTypeScript to record the export %q", export)
		}
	}

	for name, definition := range d.aliases {
		d.describeType(name, definition)
	}
	for _, class := range classes {
		d.offer[class[1]] = "class" + class[2]
		for _, member := range splitOutsideBrackets(class[3], ';') {
			d.describeMember(class[1], member)
		}
	}
	return d.offer
}

func (d declarations) describeMember(class, member string) {
	name, result, _ := cutAnnotation(member)
	method := tsMethod.FindStringSubmatch(name)
	if method == nil {
		if name != "#private" {
			d.describeType(class+"."+name, result)
		}
		return
	}

	name = class + "." + method[1]
	required := 0
	for i, parameter := range splitOutsideBrackets(method[3], ',') {
		_, definition, optional := cutAnnotation(parameter)
		d.describeType(fmt.Sprintf("%s(%d)", name, i+1), definition)
		if !optional {
			required++
		}
	}
	d.offer[name] = strings.TrimSpace(fmt.Sprintf("%s(%d required) %s", method[2], required, result))
}

func (d declarations) describeType(name, definition string) {
	if aliased, ok := d.aliases[definition]; ok {
		definition = aliased
	}
	if !strings.HasPrefix(definition, "{") || len(splitOutsideBrackets(definition, ' ')) > 1 {
		d.offer[name] = definition
		return
	}

	end := strings.LastIndexByte(definition, '}') // "[]" may follow
	var required []string
	for _, field := range splitOutsideBrackets(definition[1:end], ';') {
		key, value, optional := cutAnnotation(field)
		if strings.HasPrefix(key, "[") { // an index signature
			key, optional = "*", true
		}
		d.describeType(name+"."+key, value)
		if !optional {
			required = append(required, key)
		}
	}
	slices.Sort(required)
	d.offer[name] = "{" + strings.Join(required, ", ") + definition[end:]
}

// cutAnnotation splits "name: type" or "name?: type".
func cutAnnotation(text string) (name, definition string, optional bool) {
	parts := splitOutsideBrackets(text, ':')
	name, optional = strings.CutSuffix(parts[0], "?")
	definition = strings.Join(parts[1:], ": ")
	if optional {
		definition = strings.TrimSuffix(definition, " | undefined")
	}
	return name, definition, optional
}

// splitOutsideBrackets returns the trimmed parts that are not empty.
func splitOutsideBrackets(text string, delimiter rune) []string {
	var parts []string
	depth, start := 0, 0
	for i, c := range text + string(delimiter) {
		switch {
		case strings.ContainsRune("([{<", c):
			depth++
		case strings.ContainsRune(")]}>", c) && !strings.HasSuffix(text[:i], "="):
			depth--
		case c == delimiter && depth == 0:
			if part := strings.TrimSpace(text[start:i]); part != "" {
				parts = append(parts, part)
			}
			start = i + 1
		}
	}
	return parts
}
