// Package help prints the help pages of a command tree. It lists flags in the groups that their
// command declares, and wraps everything except examples to the width of the terminal.
package help

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

const (
	defaultWidth = 80
	minWidth     = 40
	// maxTermWidth limits the left column of a list. A longer term gets a line of its own.
	maxTermWidth = 30
)

// Install makes root and all its subcommands use this package's help pages.
func Install(root *cobra.Command) {
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		p := newPage(cmd.OutOrStdout())
		sections := Sections(cmd)
		if len(sections) > 0 && sections[0].Title == GettingStarted && slices.Contains(args, "-h") {
			p.text(cmd.Short)
			p.synopsis(cmd)
			p.commandNames(cmd)
			p.flags(sections[:1])
			p.wrap("\n", fmt.Sprintf("Use '%s --help' for the description and all flags.", cmd.CommandPath()), 0)
			return
		}

		p.text(cmp.Or(cmd.Long, cmd.Short))
		p.usage(cmd)
	})
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		newPage(cmd.OutOrStderr()).usage(cmd)
		return nil
	})
}

// WriteFlags writes the flags of cmd, without those that it inherits.
func WriteFlags(w io.Writer, cmd *cobra.Command) { newPage(w).flags(Sections(cmd)) }

// UseLines returns the forms in which cmd is called.
func UseLines(cmd *cobra.Command) (lines []string) {
	// A command that has subcommands and no flags of its own only prints its help.
	ownFlags := slices.ContainsFunc(visible(cmd.LocalNonPersistentFlags()), isDeclared)
	if !cmd.HasAvailableSubCommands() || ownFlags {
		lines = append(lines, cmd.UseLine())
	}
	if cmd.HasAvailableSubCommands() {
		lines = append(lines, cmd.CommandPath()+" [command]")
	}
	return lines
}

// A page writes text that fits its width. As in cobra, errors in writing help are ignored.
type page struct {
	w     io.Writer
	width int
}

func newPage(w io.Writer) page {
	if f, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			return page{w, max(width, minWidth)}
		}
	}
	return page{w, defaultWidth}
}

// synopsis writes the forms and examples of cmd.
func (p page) synopsis(cmd *cobra.Command) {
	fmt.Fprintln(p.w, "Usage:")
	for _, line := range UseLines(cmd) {
		p.wrap("  ", line, 6)
	}
	if len(cmd.Aliases) > 0 {
		fmt.Fprintf(p.w, "\nAliases:\n  %s\n", cmd.NameAndAliases())
	}
	if cmd.HasExample() {
		fmt.Fprintf(p.w, "\nExamples:\n%s\n", cmd.Example)
	}
}

// commands writes the subcommands of cmd with their summaries, in their groups.
func (p page) commands(cmd *cobra.Command) {
	for _, group := range commandGroups(cmd) {
		p.list(group.Title, subcommands(cmd, group))
	}
}

// commandNames is the short form of commands. If cmd has so many subcommands that they are grouped,
// it writes only the names in each group.
func (p page) commandNames(cmd *cobra.Command) {
	if len(cmd.Groups()) == 0 {
		p.commands(cmd)
		return
	}

	var rows []Entry
	for _, group := range commandGroups(cmd) {
		var names []string
		for _, sub := range subcommands(cmd, group) {
			names = append(names, sub.Term)
		}
		if len(names) > 0 {
			rows = append(rows, Entry{group.Title, strings.Join(names, ", ")})
		}
	}
	p.list("Commands:", rows)
}

// commandGroups returns the groups of cmd, followed by one for the subcommands that have none.
func commandGroups(cmd *cobra.Command) []*cobra.Group {
	return append(slices.Clone(cmd.Groups()), &cobra.Group{Title: "Commands:"})
}

// subcommands returns the names and summaries of the visible subcommands of cmd in a group.
func subcommands(cmd *cobra.Command, group *cobra.Group) (entries []Entry) {
	for _, sub := range cmd.Commands() {
		if sub.GroupID == group.ID && sub.IsAvailableCommand() {
			entries = append(entries, Entry{sub.Name(), sub.Short})
		}
	}
	return entries
}

func (p page) usage(cmd *cobra.Command) {
	p.synopsis(cmd)
	p.commands(cmd)
	p.flags(Sections(cmd))
	if inherited := visible(cmd.InheritedFlags()); len(inherited) > 0 {
		if options := optionsCommand(cmd); options != nil {
			p.wrap("\n", fmt.Sprintf("Use '%s' to list the global flags.", options.CommandPath()), 0)
		} else {
			p.flags([]Section{{"Global flags", inherited}})
		}
	}
	if cmd.HasAvailableSubCommands() {
		p.wrap("\n", fmt.Sprintf("Use '%s [command] --help' for more about a command.", cmd.CommandPath()), 0)
	}
}

// optionsCommand returns the command that lists the flags that cmd inherits, or nil if there is
// none. A tree has such a command if these flags would fill most of every page.
func optionsCommand(cmd *cobra.Command) *cobra.Command {
	for parent := cmd.Parent(); parent != nil; parent = parent.Parent() {
		for _, c := range parent.Commands() {
			if c.Name() == "options" {
				return c
			}
		}
	}
	return nil
}

func (p page) flags(sections []Section) {
	for _, s := range sections {
		var entries []Entry
		for _, f := range s.Flags {
			entries = append(entries, Describe(f))
		}
		p.list(s.Title+":", entries)
	}
}

// list writes a title and two columns, unless there are no entries.
func (p page) list(title string, entries []Entry) {
	if len(entries) == 0 {
		return
	}
	fmt.Fprintf(p.w, "\n%s\n", title)
	column := 0
	for _, e := range entries {
		column = max(column, min(length(e.Term)+4, maxTermWidth, p.width/3+4))
	}
	for _, e := range entries {
		prefix := "  " + e.Term
		if length(prefix)+2 > column {
			fmt.Fprintln(p.w, prefix)
			prefix = ""
		}
		p.wrap(fmt.Sprintf("%-*s", column, prefix), e.Text, column)
	}
}

// text writes paragraphs, each followed by an empty line. It refills their lines, except for
// indented ones, which are the rows of a table: these continue below their last column.
func (p page) text(text string) {
	for paragraph := range strings.SplitSeq(strings.TrimSpace(text), "\n\n") {
		prose := ""
		for line := range strings.Lines(paragraph) {
			if line[0] != ' ' && line[0] != '\t' {
				prose += line
				continue
			}
			p.wrap("", prose, 0)
			prose, line = "", strings.Replace(line, "\t", "  ", 1)
			column := strings.LastIndex(line, "  ") + 2
			p.wrap(line[:column], line[column:], column)
		}
		p.wrap("", prose, 0)
		fmt.Fprintln(p.w)
	}
}

// wrap writes prefix and the words of text, and indents the lines after the first.
func (p page) wrap(prefix, text string, indent int) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return
	}
	line := prefix + words[0]
	for _, word := range words[1:] {
		if length(line)+1+length(word) <= p.width {
			line += " " + word
			continue
		}
		fmt.Fprintln(p.w, line)
		line = strings.Repeat(" ", max(0, min(indent, p.width-length(word)))) + word // a long word starts further left
	}
	fmt.Fprintln(p.w, line)
}

func length(s string) int { return len([]rune(s)) }

// Visit calls fn for cmd and for all commands below it.
func Visit(cmd *cobra.Command, fn func(*cobra.Command)) {
	fn(cmd)
	for _, c := range cmd.Commands() {
		Visit(c, fn)
	}
}
