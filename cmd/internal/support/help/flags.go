package help

import (
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// groupsKey is the annotation of a command that holds its groups, one on each line.
const groupsKey = "flag-groups"

// GettingStarted is the title of a first group, to which -h limits the flags. --help shows them all.
const GettingStarted = "Getting started"

// Group adds a heading to the help of cmd. The flags are listed under it in the given order. They
// are separated by spaces, and may be patterns such as "dns-*". A flag belongs to the first group
// that matches it.
func Group(cmd *cobra.Command, title, flags string) {
	if cmd.Annotations == nil {
		cmd.Annotations = map[string]string{}
	}
	cmd.Annotations[groupsKey] += title + "\t" + flags + "\n"
}

// A Section is a heading and the flags under it.
type Section struct {
	Title string
	Flags []*pflag.Flag
}

// Sections returns the visible flags of cmd, without those that it inherits. The flags that are in
// no group come first, except that --help and --version follow the groups.
func Sections(cmd *cobra.Command) (sections []Section) {
	rest := visible(cmd.LocalFlags())
	take := func(match func(*pflag.Flag) bool) (taken []*pflag.Flag) {
		rest = slices.DeleteFunc(rest, func(f *pflag.Flag) bool {
			if match(f) {
				taken = append(taken, f)
			}
			return match(f)
		})
		return taken
	}
	for line := range strings.Lines(cmd.Annotations[groupsKey]) {
		title, patterns, _ := strings.Cut(line, "\t")
		s := Section{Title: title}
		for pattern := range strings.FieldsSeq(patterns) {
			s.Flags = append(s.Flags, take(func(f *pflag.Flag) bool {
				ok, _ := path.Match(pattern, f.Name) // a malformed pattern matches nothing
				return ok
			})...)
		}
		sections = append(sections, s)
	}
	if len(sections) > 0 {
		sections = append(sections, Section{"Help", take(func(f *pflag.Flag) bool { return !isDeclared(f) })})
	}
	sections = slices.Insert(sections, 0, Section{"Flags", rest})
	return slices.DeleteFunc(sections, func(s Section) bool { return len(s.Flags) == 0 })
}

func visible(fs *pflag.FlagSet) (flags []*pflag.Flag) {
	fs.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			flags = append(flags, f)
		}
	})
	return flags
}

// isDeclared reports whether f was declared by its command, rather than added by cobra.
func isDeclared(f *pflag.Flag) bool { return f.Annotations[cobra.FlagSetByCobraAnnotation] == nil }

// An Entry is a term, such as "-w, --write-out string", and its description.
type Entry struct{ Term, Text string }

// Describe returns the entry for a flag. Its text includes the default.
func Describe(f *pflag.Flag) Entry {
	alone := pflag.NewFlagSet("", pflag.ContinueOnError)
	alone.AddFlag(f)
	term, text, _ := strings.Cut(strings.TrimSpace(alone.FlagUsages()), "   ")
	return Entry{strings.TrimSuffix(term, "[=true|false]"), strings.TrimSpace(text)}
}
