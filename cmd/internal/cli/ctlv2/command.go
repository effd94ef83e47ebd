package ctlv2

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/core/server"
)

// etcdctlVersion is the last etcdctl release in Debian with the v2 commands. The tests compare
// against its output.
const etcdctlVersion = "3.4.23"

// Command returns the command tree. The first argument is the root command's name, and the second
// is the command name shown in examples.
func Command(use, path string) *cobra.Command {
	g := &globals{}
	root := &cobra.Command{
		Use:   use,
		Short: "Manage keys and directories with etcd's v2 API",
		Long: `Manage a running cluster with the v2 commands of etcdctl. API versions 2 and 3 share the same keys.

Every global flag can also be set by an environment variable, such as ETCDCTL_ENDPOINTS for
--endpoints. Flags take precedence. MUSTER_ENDPOINTS replaces only the default endpoints.`,
		Example: `  muster ctl --api 2 set /app/color blue --ttl 60
  muster ctl --api 2 ls --recursive -p /app
  muster ctl --api 2 exec-watch --recursive /app -- \
    sh -c 'echo "$ETCD_WATCH_KEY is now $ETCD_WATCH_VALUE"'`,
		SilenceUsage:  true,
		SilenceErrors: true,
		Version:       "2",
		Args:          cobra.ArbitraryArgs,
		RunE:          rejectUnknown(exitInput),
	}
	root.SetVersionTemplate(fmt.Sprintf("etcdctl version: %s\nAPI version: 2\n", etcdctlVersion))
	root.CompletionOptions.DisableDefaultCmd = true
	g.register(root.PersistentFlags())
	help.Group(root, "Connection", "endpoints endpoint peers discovery-* insecure-discovery no-sync *timeout")
	help.Group(root, "Credentials", "username *-file")
	root.AddCommand(
		getCommand(g), lsCommand(g), setCommand(g), mkCommand(g), updateCommand(g), rmCommand(g), rmdirCommand(g),
		dirCommand(g, "mkdir", "Create a directory", client.Absent),
		dirCommand(g, "setdir", "Create a directory, or change the time to live of an existing one", client.Any),
		dirCommand(g, "updatedir", "Change the time to live of a directory", client.Present),
		watchCommand(g), execWatchCommand(g), backupCommand(),
		healthCommand(g), memberCommand(g), userCommand(g), roleCommand(g), authCommand(g),
	)
	help.Install(root)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		advice := cmp.Or(help.Advice(cmd), help.SeeHelp(cmd))
		return report(cmd, &failure{code: exitError, text: fmt.Sprintf("Incorrect Usage: %v; %s", err, advice)})
	})
	root.Example = strings.ReplaceAll(root.Example, "muster ctl --api 2", path)
	return root
}

// rejectUnknown returns the RunE function of a command group. That function prints help if there
// are no arguments, and otherwise fails with the given exit code.
func rejectUnknown(code int) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		text := fmt.Sprintf("No help topic for '%s'", args[0])
		if advice := help.Advice(cmd); advice != "" {
			text += "; " + advice
		}
		return report(cmd, &failure{code: code, text: text})
	}
}

// group returns a command that only contains subcommands.
func group(use, short string, subcommands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: cobra.ArbitraryArgs, RunE: rejectUnknown(exitInput)}
	cmd.AddCommand(subcommands...)
	return cmd
}

// SingleDash rewrites long flags with one dash (-flag), which etcdctl accepted, to --flag.
// Arguments after "--" are left unchanged.
func SingleDash(args []string) []string {
	end := slices.Index(args, "--")
	if end < 0 {
		end = len(args)
	}
	out := args[:end]
	help.Visit(Command("", ""), func(cmd *cobra.Command) {
		out = server.SingleDash(out, cmd.LocalFlags())
	})
	return append(slices.Clip(out), args[end:]...)
}
