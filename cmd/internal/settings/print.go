package settings

import (
	"context"
	"encoding/base64"
	"maps"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// Print returns the file that describes the cluster. It leaves out invalid records, and returns their
// keys.
func (c Cluster) Print(ctx context.Context) (file string, invalid []string, _ error) {
	s, err := c.read(ctx, nil)
	if err != nil {
		return "", nil, err
	}
	maps.DeleteFunc(s.holders, func(_ string, roles []string) bool { return len(roles) == 0 })
	maps.DeleteFunc(s.dns, func(_ string, sets recordSets) bool { return !sets.hasValid() })

	var b strings.Builder
	b.WriteString("version: " + version + "\n")
	if s.dc != "" {
		b.WriteString("dc: " + scalar(s.dc) + "\n")
	}
	printSection(&b, Roles, s.roles, printRole)
	printSection(&b, Groups, s.groups, printGroup)
	printSection(&b, Holders, s.holders, func(roles []string) string { return " " + list(roles) })
	printSection(&b, Services, s.services, func(p Policy) string { return p.describe().block() })
	printSection(&b, DNS, s.dns, printRecords)
	printSection(&b, Quotas, s.quotas, printQuota)
	b.WriteString("end: true\n")
	return b.String(), s.invalid, nil
}

// maxSimpleKey is below the length from which YAML needs an explicit key.
const maxSimpleKey = 1000

// printSection prints each object with a function that returns what follows the colon.
func printSection[T any](b *strings.Builder, section string, objects map[string]T, format func(T) string) {
	b.WriteString(section + ":")
	if len(objects) == 0 {
		b.WriteString(" {}")
	}
	for _, name := range sortedKeys(objects) {
		key := scalar(name)
		if len(key) > maxSimpleKey {
			key = "? " + key + "\n  "
		}
		b.WriteString("\n  " + key + ":" + format(objects[name]))
	}
	b.WriteString("\n")
}

// fields holds the lines of an entry.
type fields []string

func (f *fields) add(name, value string) { *f = append(*f, name+": "+value) }

func (f *fields) addList(name string, items []string) {
	if len(items) > 0 {
		f.add(name, list(items))
	}
}

func (f fields) inline() string { return "{" + strings.Join(f, ", ") + "}" }

func (f fields) block() string {
	if len(f) == 0 {
		return " {}"
	}
	return "\n    " + strings.Join(f, "\n    ")
}

func list(items []string) string {
	scalars := make([]string, len(items))
	for i, item := range items {
		scalars[i] = scalar(item)
	}
	return "[" + strings.Join(scalars, ", ") + "]"
}

// Every YAML parser reads plain text as a string, unless it is a keyword.
var (
	plain   = lazyregexp.New(`^([A-Za-z/_]|\d+\.\d+\.)(:?[\w./@-])*$`)
	keyword = lazyregexp.New(`(?i)^(null|true|false|yes|no|on|off|y|n)$`)
)

// scalar returns s in YAML, on one line. YAML has all of Go's escapes, but none for a single byte.
func scalar(s string) string {
	switch {
	case !utf8.ValidString(s):
		return `!!binary "` + base64.StdEncoding.EncodeToString([]byte(s)) + `"`
	case plain.MatchString(s) && !keyword.MatchString(s):
		return s
	}
	return strconv.Quote(s)
}
