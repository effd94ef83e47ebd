package ctl

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/help"
)

const (
	groupKV          = "kv"
	groupConcurrency = "concurrency"
	groupCluster     = "cluster"
	groupUsers       = "users"
	groupServices    = "services"
	groupUtility     = "utility"
)

// AsEtcdctl reports whether the program was started under the name etcdctl.
func AsEtcdctl(argv0 string) bool {
	return strings.TrimSuffix(filepath.Base(argv0), ".exe") == "etcdctl"
}

// Command returns the "muster ctl" command.
func Command() *cobra.Command { return newRootCommand("ctl", "muster ctl") }

// Etcdctl returns the same command tree as [Command], as a standalone program named etcdctl.
func Etcdctl() *cobra.Command { return newRootCommand("etcdctl", "etcdctl") }

// newRootCommand builds the command tree. The path argument is the command name shown in examples,
// such as "muster ctl".
func newRootCommand(use, path string) *cobra.Command {
	g := &globals{}
	root := &cobra.Command{
		Use:   use,
		Short: "Manage keys, leases, locks, elections, services, users and the cluster",
		Long: `Manage a running cluster. The commands and flags are compatible with etcdctl.

Every global flag can also be set by an environment variable: for example, --cacert is read from
MUSTERCTL_CACERT or, if that is unset, from ETCDCTL_CACERT. Flags take precedence. --endpoints can
also be set by MUSTER_ENDPOINTS. If MUSTER_ENDPOINTS and ETCDCTL_ENDPOINTS list different members,
the command fails unless --endpoints or MUSTERCTL_ENDPOINTS is set.

Without these flags, commands connect with this user's profile, if there is one; see 'profile --help'.

Lists are aligned columns if you type the command at a shell and choose no format. In a pipe, under
'ssh -t' or sudo, and with -w simple, they are plain lines with nothing shortened. NO_COLOR turns
colours off, and COLUMNS overrides the terminal's width.

Exit codes: 0 success, 1 failure, 2 no connection, 3 invalid input, 4 unsupported flag value, 5
interrupted by the server, 10 difference found by --check, 75 lock taken, 128 invalid arguments, 130
and 143 terminated by a signal.`,
		Example: `  # write a key, read it and watch it
  muster ctl put greeting hello
  muster ctl get greeting
  muster ctl watch greeting

  # one cluster of three members, with TLS
  muster ctl --endpoints https://a:2379,https://b:2379,https://c:2379 \
    --cacert ca.pem endpoint status -w table`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	g.register(root)
	root.AddGroup(
		&cobra.Group{ID: groupKV, Title: "Keys:"},
		&cobra.Group{ID: groupServices, Title: "Services:"},
		&cobra.Group{ID: groupConcurrency, Title: "Coordination:"},
		&cobra.Group{ID: groupCluster, Title: "The cluster:"},
		&cobra.Group{ID: groupUsers, Title: "Users:"},
		&cobra.Group{ID: groupUtility, Title: "Utilities:"},
	)
	add := func(group string, cmds ...*cobra.Command) {
		for _, c := range cmds {
			c.GroupID = group
			root.AddCommand(c)
			if group == groupConcurrency {
				help.Visit(c, func(cmd *cobra.Command) { cmd.PreRunE = g.rejectEmptyName })
			}
		}
	}
	add(groupKV, getCommand(g), putCommand(g), delCommand(g), txnCommand(g), watchCommand(g), leaseCommand(g), compactionCommand(g),
		undoCommand(g), exportCommand(g), importCommand(g), configCommand(g))
	add(groupConcurrency, lockCommand(g), electCommand(g), semaphoreCommand(g), barrierCommand(g), groupCommand(g),
		queueCommand(g), topicCommand(g))
	add(groupCluster, memberCommand(g), clusterCommand(g), endpointCommand(g), moveLeaderCommand(g), alarmCommand(g), quotaCommand(g), pkiCommand(g), snapshotCommand(g),
		defragCommand(g), downgradeCommand(g), doctorCommand(g), historyCommand(g),
		explainCommand(g), topCommand(g), consoleCommand(g), settingsCommand(g), applyCommand(g))
	add(groupUsers, authCommand(g), userCommand(g), roleCommand(g), tokenCommand(g), identityCommand(g), hostGroupCommand(g), enrollCommand(g), profileCommand(g))
	add(groupServices, serviceCommand(g), nodeCommand(g), dcCommand(g), dnsCommand(g))
	add(groupUtility, makeMirrorCommand(g), checkCommand(g), versionCommand(g), completionCommand(g), optionsCommand(g))

	configureTree(root, g, path)
	help.Visit(root, g.completeNames)
	return root
}

// rejectEmptyName rejects an empty name for a lock, queue or similar object. If empty names were
// allowed, unrelated scripts that pass an unset shell variable would share one lock.
func (g *globals) rejectEmptyName(cmd *cobra.Command, args []string) error {
	if len(args) > 0 && args[0] == "" {
		return report(cmd, g, &failure{code: exitArgs, text: "the name argument is empty", hint: "if the name comes from a shell variable, check that the variable is set"})
	}
	return nil
}

// configureTree sets up error reporting and help for every command under root.
func configureTree(root *cobra.Command, g *globals, path string) {
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return report(cmd, g, &failure{code: exitError, text: err.Error(), hint: seeHelp(cmd)})
	})
	help.Install(root)
	help.Visit(root, func(cmd *cobra.Command) {
		if cmd.HasSubCommands() {
			// Without this, cobra would respond to an unknown subcommand by printing help and
			// exiting with status 0.
			cmd.Args = cobra.ArbitraryArgs
			cmd.RunE = func(cmd *cobra.Command, args []string) error {
				if len(args) == 0 {
					return cmd.Help()
				}
				return report(cmd, g, &failure{
					code: exitError, text: fmt.Sprintf("unknown command %q for %q", args[0], cmd.CommandPath()), hint: seeHelp(cmd),
				})
			}
		}
		cmd.Long = strings.ReplaceAll(cmd.Long, "muster ctl", path)
		cmd.Example = strings.ReplaceAll(cmd.Example, "muster ctl", path)
	})
}

// seeHelp returns the advice for a command line that cmd has rejected.
func seeHelp(cmd *cobra.Command) string { return cmp.Or(help.Advice(cmd), help.SeeHelp(cmd)) }
