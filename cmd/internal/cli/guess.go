package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/help"
)

const (
	maxGuesses = 3  // more candidates than this are no help
	maxListed  = 11 // the largest group whose commands fit in a message
)

// guessCommand returns advice for words, which follow cmd but name none of its subcommands. It
// returns "" if it has no guess.
func guessCommand(cmd *cobra.Command, words []string) string {
	word, rest := strings.ToLower(words[0]), words[1:]
	places := placesFor(cmd)
	if advice := guessSwapped(places, word, rest); advice != "" {
		return advice
	}
	if advice := habitAdvice(cmd, word); advice != "" {
		return advice
	}

	for _, find := range []func([]*cobra.Command, string) []*cobra.Command{findNamed, findNested, findMisspelled} {
		switch found := find(places, word); {
		case len(found) == 1:
			return completeGuess(cmd, found[0], word, rest)
		case len(found) > 1 && len(found) <= maxGuesses:
			return try(found...)
		}
	}
	return ""
}

// placesFor returns cmd, and the command that users confuse with it by adding or omitting "ctl".
func placesFor(cmd *cobra.Command) []*cobra.Command {
	root := cmd.Root()
	ctl := child(root, "ctl")
	switch {
	case ctl == nil:
	case cmd == root:
		return []*cobra.Command{root, ctl}
	case cmd == ctl:
		return []*cobra.Command{ctl, root}
	case cmd.Parent() == root && child(ctl, cmd.Name()) != nil:
		return []*cobra.Command{cmd, child(ctl, cmd.Name())}
	}
	return []*cobra.Command{cmd}
}

// completeGuess returns the advice to use found in place of a word after cmd. It goes on to correct
// the remaining words.
func completeGuess(cmd, found *cobra.Command, word string, rest []string) string {
	lacksCtl := !cmd.HasParent() && found.Parent() != cmd && found.Name() == word
	for len(rest) > 0 && child(found, rest[0]) != nil {
		found, rest = child(found, rest[0]), rest[1:]
	}
	if len(rest) > 0 && found.HasSubCommands() {
		if advice := guessCommand(found, rest); advice != "" {
			return advice
		}
	}
	if found.Name() == "del" && len(rest) > 1 && found.Name() != word {
		return "" // it would take "cursor orders" for a range of keys
	}
	if list := child(found, "list"); list != nil && len(rest) == 0 {
		found = list
	}

	if lacksCtl {
		return "client commands are subcommands of ctl; use '" + found.CommandPath() + "'"
	}
	return try(found)
}

// guessSwapped returns advice for a verb that precedes its noun, as in "list services", or "".
func guessSwapped(places []*cobra.Command, verb string, rest []string) string {
	alone := findNamed(places, verb)
	if len(rest) == 0 || (alone != nil && alone[0].HasSubCommands()) {
		return ""
	}
	noun := findNamed(places, rest[0])
	if noun == nil {
		noun = findNamed(places, strings.TrimSuffix(rest[0], "s"))
	}
	if noun == nil {
		return ""
	}

	if advice := habitAdvice(noun[0], verb); advice != "" {
		return advice
	}
	if found := findNamed(noun, verb); found != nil {
		return try(found...)
	}
	if alone != nil && alone[0].Name() != verb {
		return help.SeeHelp(noun[0]) // "delete queue q" must not lead to a deletion of keys
	}
	return ""
}

// findNamed finds the first subcommand whose name is word, or else a synonym of it.
func findNamed(places []*cobra.Command, word string) []*cobra.Command {
	for _, name := range append([]string{word}, synonymsOf(word)...) {
		for _, place := range places {
			if found := child(place, name); found != nil {
				return []*cobra.Command{found}
			}
		}
	}
	return nil
}

// findNested finds the commands for a verb whose noun is missing, as in "drain".
func findNested(places []*cobra.Command, word string) (found []*cobra.Command) {
	for _, place := range places {
		for _, group := range listed(place) {
			if !slices.Contains(places, group) && group.Name() != "bench" {
				found = append(found, findNamed([]*cobra.Command{group}, word)...)
			}
		}
	}
	return found
}

// findMisspelled finds the subcommands whose names are nearest to word.
func findMisspelled(places []*cobra.Command, word string) (found []*cobra.Command) {
	byName := map[string]*cobra.Command{}
	var names []string
	for _, place := range places {
		for _, c := range listed(place) {
			if byName[c.Name()] == nil {
				byName[c.Name()], names = c, append(names, c.Name())
			}
		}
	}
	for _, name := range nearest(word, names) {
		found = append(found, byName[name])
	}
	return found
}

// child returns the subcommand with the given name, or nil.
func child(cmd *cobra.Command, name string) *cobra.Command {
	for _, c := range listed(cmd) {
		if c.Name() == name {
			return c
		}
	}
	return nil
}

// listed returns the subcommands that help shows.
func listed(cmd *cobra.Command) []*cobra.Command {
	return slices.DeleteFunc(slices.Clone(cmd.Commands()), func(c *cobra.Command) bool {
		return !c.IsAvailableCommand()
	})
}

func try(cmds ...*cobra.Command) string {
	var paths []string
	for _, c := range cmds {
		path := c.CommandPath()
		if apiOf(c) == "2" {
			path = strings.Replace(path, "ctl ", "ctl --api 2 ", 1)
		}
		paths = append(paths, path)
	}
	return "try '" + strings.Join(paths, "' or '") + "'"
}

// listCommands returns advice that names the commands of a small group, or "".
func listCommands(group *cobra.Command) string {
	var names []string
	for _, c := range listed(group) {
		names = append(names, c.Name())
	}
	if len(names) > maxListed || (group.Runnable() && apiOf(group) == "") { // a daemon needs no subcommand
		return ""
	}
	return "its commands are " + strings.Join(names, ", ")
}

// guessFlag returns advice for a flag that cmd does not have, or "".
func guessFlag(cmd *cobra.Command, unknown *pflag.NotExistError) string {
	// A long flag with one dash is reported as a group of shorthands.
	name, _, _ := strings.Cut(cmp.Or(unknown.GetSpecifiedShortnames(), unknown.GetSpecifiedName()), "=")
	if advice := habitAdvice(cmd, "--"+name); advice != "" {
		return advice
	}
	if h, ok := flagHabits[name]; ok && cmd.Flag(h.flag) != nil {
		return "try " + h.example
	}

	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, f.Name)
		}
	})
	if found := nearest(name, names); len(found) > 0 && len(found) <= maxGuesses {
		return "try --" + strings.Join(found, " or --")
	}
	return ""
}
