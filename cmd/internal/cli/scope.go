package cli

import "github.com/spf13/cobra"

// A scope says how much of the command tree to build.
type scope int

const (
	wholeTree scope = iota
	// namedBranch leaves out the commands of muster and of ctl that the command line does not name.
	namedBranch
)

// only returns the names of the subcommands to build, or nil for all.
func (s scope) only(name string) []string {
	if s == wholeTree {
		return nil
	}
	return []string{name}
}

// buildNeeded is like buildCommand, but builds the whole tree only for a command line that needs it.
// Most of a short command's time would otherwise go into commands that do not run.
func buildNeeded(argv []string) (root *cobra.Command, args []string) {
	if root, args = buildCommand(argv, namedBranch); runsAlone(resolve(root, args)) {
		return root, args
	}
	return buildCommand(argv, wholeTree)
}

// runsAlone reports whether a command line does the same without the other commands. Help, manual
// pages, completion and the advice on a mistake all read the tree.
func runsAlone(l commandLine) bool {
	cmd := l.cmd
	if _, wantsHelp := l.flags["help"]; wantsHelp || l.err != nil || !cmd.Runnable() {
		return false
	}
	if cmd.HasSubCommands() {
		return len(l.words) == 0 && apiOf(cmd) == "" // a daemon; the groups of ctl print their help
	}
	return cmd.Name() != "man" && acceptsArgs(cmd, l.words)
}
