package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/base/termescape"
)

// A commandLine is a list of arguments, resolved as far as a command tree allows.
type commandLine struct {
	cmd   *cobra.Command
	words []string          // the arguments after cmd that are not flags, up to the first bad flag
	flags map[string]string // the values of the flags before that
	err   error             // the bad flag, if any
	// misnamed is set if the first word stands in the place of a subcommand. After a flag such as
	// --help, it may be taken for that flag's value instead.
	misnamed bool
}

// resolve finds the command that args name. It sets no flag.
func resolve(root *cobra.Command, args []string) commandLine {
	cmd, rest, unknown := root.Find(args) // an unknown command remains in rest
	l := commandLine{cmd: cmd, flags: map[string]string{}}
	l.misnamed = unknown != nil || (cmd != root && len(rest) > 0 && !strings.HasPrefix(rest[0], "-"))
	if cmd.DisableFlagParsing {
		return l
	}

	// Adding --help and --version to cmd itself would change what cobra finds later.
	twin := &cobra.Command{Use: cmd.Use, Version: cmd.Version}
	known := twin.Flags()
	known.AddFlagSet(cmd.LocalFlags())
	known.AddFlagSet(cmd.InheritedFlags())
	known.SetNormalizeFunc(cmd.Flags().GetNormalizeFunc())
	twin.InitDefaultHelpFlag()
	twin.InitDefaultVersionFlag()
	if ctl := child(cmd, "ctl"); ctl != nil {
		known.AddFlagSet(ctl.PersistentFlags()) // they may precede a command that lacks "ctl"
	}

	l.err = known.ParseAll(rest, func(f *pflag.Flag, value string) error {
		l.flags[f.Name] = value
		return nil
	})
	l.words = known.Args()
	return l
}

// adviseOnMistake looks for an unknown command or flag in args, and sets the advice that its error
// will show. It never runs another command instead.
//
// Most commands reject their own arguments, each with its tree's wording and exit code. The result
// is not nil if cobra would print help instead, or would blame a flag of the unknown command.
func adviseOnMistake(root *cobra.Command, args []string) (*cobra.Command, error) {
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) {
		return root, nil
	}
	root.InitDefaultHelpCmd() // cobra adds these commands too late for Find
	root.InitDefaultCompletionCmd(args...)

	l := resolve(root, args)
	cmd := l.cmd
	badFlag, _ := errors.AsType[*pflag.NotExistError](l.err)
	switch {
	case len(l.words) > 0 && cmd.HasSubCommands():
		advice := joinAdvice(guessCommand(cmd, l.words), adviseV2(l, args))
		if advice == "" && apiOf(cmd) != "2" { // that tree keeps etcdctl's bare message
			advice = listCommands(cmd)
		}
		help.SetAdvice(cmd, advice)
		if (l.misnamed && !cmd.Runnable()) || l.err != nil {
			help.SetAdvice(cmd, cmp.Or(advice, help.SeeHelp(cmd)))
			return cmd, cmd.FlagErrorFunc()(cmd, fmt.Errorf("unknown command %q for %q", l.words[0], cmd.CommandPath()))
		}
	case len(l.words) > 0 && !acceptsArgs(cmd, l.words) && guessCommand(cmd, l.words) != "":
		help.SetAdvice(cmd, guessCommand(cmd, l.words))
	case badFlag != nil:
		help.SetAdvice(cmd, cmp.Or(joinAdvice(guessFlag(cmd, badFlag), adviseV2(l, args)), adviseDash(cmd)))
	case errors.As(l.err, new(*pflag.InvalidSyntaxError)):
		help.SetAdvice(cmd, adviseDash(cmd))
	}
	return root, nil
}

// acceptsArgs reports whether cmd accepts the arguments. It discards the error that some commands
// print when they check them.
func acceptsArgs(cmd *cobra.Command, args []string) bool {
	cmd.SetErr(io.Discard)
	defer cmd.SetErr(nil)
	return cmd.ValidateArgs(args) == nil
}

// adviseDash returns the advice for an unknown flag that may be meant as an argument, or "" if cmd
// takes no arguments.
func adviseDash(cmd *cobra.Command) string {
	if cmd.HasSubCommands() || !strings.Contains(cmd.Use, " ") {
		return ""
	}
	return "if this is not a flag, put -- before it, and all flags before that; " + help.SeeHelp(cmd)
}

func joinAdvice(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; ")
}

// apiOf returns the version of etcd's API that cmd uses, or "" if cmd is not part of ctl.
func apiOf(cmd *cobra.Command) string {
	if f := cmd.Flag("api"); f != nil {
		return f.DefValue
	}
	return ""
}

// adviseV2 returns the command line with --api 2, if it is one of etcdctl's v2 commands. The user
// must choose to run that, because the two versions treat keys differently.
func adviseV2(l commandLine, args []string) string {
	program := l.cmd.Root().Name()
	if program == "muster" && args[0] == "ctl" {
		program, args = "muster ctl", args[1:]
	} else if program != "etcdctl" {
		return ""
	}

	v2 := resolve(ctlv2.Command("", ""), ctlv2.SingleDash(args))
	isValid := v2.err == nil && !v2.cmd.HasSubCommands() && acceptsArgs(v2.cmd, v2.words)
	if apiOf(l.cmd) != "3" || !isValid || v2.flags["api"] != "" {
		return ""
	}

	// Leave out passwords, for which the command then prompts.
	logins := []string{v2.flags["username"]}
	if v2.cmd.Parent().Name() == "user" {
		logins = append(logins, v2.words...)
	}
	line := []string{program, "--api", "2"}
	for _, arg := range args {
		if strings.Contains(arg, "://") && strings.Contains(arg, "@") {
			return "this is a command of etcd's v2 API: put --api 2 first" // a URL may hold a password
		}
		for _, login := range logins {
			if name, _, ok := strings.Cut(login, ":"); ok {
				arg = strings.Replace(arg, login, name, 1)
			}
		}
		line = append(line, termescape.ShellWord(arg))
	}
	return "for etcd's v2 API, whose keys start with a slash, run: " + strings.Join(line, " ")
}
