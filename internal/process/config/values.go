package config

import (
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/parse"
)

// A List is the value of a flag that takes a comma-separated list. Repeating the flag replaces the
// items, whereas pflag's string slice would append to them.
type List struct {
	To    *[]string
	Of    string              // the name that the help text uses for the items
	Clean func(string) string // if not nil, normalizes each item
}

func (l List) String() string {
	if l.To == nil {
		return ""
	}
	return strings.Join(*l.To, ",")
}

// Set implements [pflag.Value].
func (l List) Set(s string) error {
	items, err := parse.List(s)
	if err != nil {
		return err
	}
	if l.Clean != nil {
		for i, item := range items {
			items[i] = l.Clean(item)
		}
	}
	*l.To = items
	return nil
}

// Type implements [pflag.Value].
func (l List) Type() string { return l.Of }

// Word returns the value of a flag that takes a keyword. It ignores case and surrounding space.
func Word(to *string) pflag.Value { return (*word)(to) }

type word string

func (w *word) String() string { return string(*w) }
func (*word) Type() string     { return "string" }

func (w *word) Set(s string) error {
	*w = word(strings.ToLower(strings.TrimSpace(s)))
	return nil
}
