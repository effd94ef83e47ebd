package ctlv2

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/cli/ctlv2/client"
)

// etcdctlVersion is the last etcdctl with this grammar in Debian, and the one that it is held against.
const etcdctlVersion = "3.4.23"

// Command is the tree of commands. use is its name, path how the user types it, for the examples.
func Command(use, path string) *cobra.Command {
	g := &globals{}
	root := &cobra.Command{
		Use:   use,
		Short: "Keys and directories, as version 2 of etcd has them",
		Long: `Talk to a running cluster in the grammar of etcdctl's version 2. The keys are those that version 3 sees.

Every global flag is also an environment variable: ETCDCTL_ENDPOINTS for --endpoints. A flag wins over the environment.`,
		Example: `  muster ctl --api 2 set /app/color blue --ttl 60
  muster ctl --api 2 ls --recursive -p /app
  muster ctl --api 2 exec-watch --recursive /app -- sh -c 'echo "$ETCD_WATCH_KEY is now $ETCD_WATCH_VALUE"'`,
		SilenceUsage:  true,
		SilenceErrors: true,
		Version:       "2",
		Args:          cobra.ArbitraryArgs,
		RunE:          unknown(exitInput),
	}
	root.SetVersionTemplate(fmt.Sprintf("etcdctl version: %s\nAPI version: 2\n", etcdctlVersion))
	root.CompletionOptions.DisableDefaultCmd = true
	g.register(root.PersistentFlags())
	root.AddCommand(
		getCommand(g), lsCommand(g), setCommand(g), mkCommand(g), updateCommand(g), rmCommand(g), rmdirCommand(g),
		dirCommand(g, "mkdir", "Make a new directory", client.Absent),
		dirCommand(g, "setdir", "Make a directory, or change the time to live of one that is there", client.Any),
		dirCommand(g, "updatedir", "Change the time to live of a directory", client.Present),
		watchCommand(g), execWatchCommand(g), backupCommand(),
		healthCommand(g), memberCommand(g), userCommand(g), roleCommand(g), authCommand(g),
	)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return report(cmd, &failure{code: exitError, text: fmt.Sprintf("Incorrect Usage: %v; see '%s --help'", err, cmd.CommandPath())})
	})
	root.Example = strings.ReplaceAll(root.Example, "muster ctl --api 2", path)
	return root
}

func visit(cmd *cobra.Command, fn func(*cobra.Command)) {
	fn(cmd)
	for _, c := range cmd.Commands() {
		visit(c, fn)
	}
}

// unknown is for a group of commands: help without arguments, a refusal of those that name no command.
func unknown(code int) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		return report(cmd, &failure{code: code, text: fmt.Sprintf("No help topic for '%s'", args[0])})
	}
}

// group is a command that only has others below it.
func group(use, short string, below ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: cobra.ArbitraryArgs, RunE: unknown(exitInput)}
	cmd.AddCommand(below...)
	return cmd
}

// SingleDash rewrites the -flag form, which etcdctl took as well, to --flag. What follows -- is somebody else's.
func SingleDash(args []string) []string {
	end := slices.Index(args, "--")
	if end < 0 {
		end = len(args)
	}
	out := args[:end]
	visit(Command("", ""), func(cmd *cobra.Command) {
		out = server.SingleDash(out, cmd.LocalFlags())
	})
	return append(slices.Clip(out), args[end:]...)
}
