package ctl

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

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

// Command returns the "muster ctl" command. If names are given, it has only those subcommands.
func Command(only ...string) *cobra.Command { return newRootCommand("ctl", "muster ctl", only) }

// Etcdctl returns the same command tree as [Command], as a standalone program named etcdctl.
func Etcdctl(only ...string) *cobra.Command { return newRootCommand("etcdctl", "etcdctl", only) }

// GlobalFlags returns a new set of the flags that all subcommands accept.
func GlobalFlags() *pflag.FlagSet {
	g := &globals{}
	g.register(&cobra.Command{})
	return g.flags
}

// A subcommand is a command of ctl that has not been built yet.
type subcommand struct {
	group, name string
	build       func(*globals) *cobra.Command
}

func subcommands() []subcommand {
	return []subcommand{
		{groupKV, "get", getCommand},
		{groupKV, "put", putCommand},
		{groupKV, "del", delCommand},
		{groupKV, "cp", cpCommand},
		{groupKV, "mv", mvCommand},
		{groupKV, "ls", lsCommand},
		{groupKV, "edit", editCommand},
		{groupKV, "txn", txnCommand},
		{groupKV, "watch", watchCommand},
		{groupKV, "lease", leaseCommand},
		{groupKV, "compaction", compactionCommand},
		{groupKV, "undo", undoCommand},
		{groupKV, "export", exportCommand},
		{groupKV, "import", importCommand},
		{groupKV, "config", configCommand},
		{groupConcurrency, "lock", lockCommand},
		{groupConcurrency, "elect", electCommand},
		{groupConcurrency, "semaphore", semaphoreCommand},
		{groupConcurrency, "barrier", barrierCommand},
		{groupConcurrency, "group", groupCommand},
		{groupConcurrency, "queue", queueCommand},
		{groupConcurrency, "topic", topicCommand},
		{groupCluster, "member", memberCommand},
		{groupCluster, "cluster", clusterCommand},
		{groupCluster, "endpoint", endpointCommand},
		{groupCluster, "move-leader", moveLeaderCommand},
		{groupCluster, "alarm", alarmCommand},
		{groupCluster, "quota", quotaCommand},
		{groupCluster, "pki", pkiCommand},
		{groupCluster, "snapshot", snapshotCommand},
		{groupCluster, "defrag", defragCommand},
		{groupCluster, "downgrade", downgradeCommand},
		{groupCluster, "doctor", doctorCommand},
		{groupCluster, "history", historyCommand},
		{groupCluster, "explain", explainCommand},
		{groupCluster, "top", topCommand},
		{groupCluster, "console", consoleCommand},
		{groupCluster, "settings", settingsCommand},
		{groupCluster, "apply", applyCommand},
		{groupUsers, "auth", authCommand},
		{groupUsers, "user", userCommand},
		{groupUsers, "role", roleCommand},
		{groupUsers, "token", tokenCommand},
		{groupUsers, "identity", identityCommand},
		{groupUsers, "host-group", hostGroupCommand},
		{groupUsers, "enroll", enrollCommand},
		{groupUsers, "profile", profileCommand},
		{groupServices, "service", serviceCommand},
		{groupServices, "node", nodeCommand},
		{groupServices, "dc", dcCommand},
		{groupServices, "dns", dnsCommand},
		{groupUtility, "make-mirror", makeMirrorCommand},
		{groupUtility, "check", checkCommand},
		{groupUtility, "version", versionCommand},
		{groupUtility, "completion", completionCommand},
		{groupUtility, "options", optionsCommand},
	}
}

// newRootCommand builds the command tree. The path argument is the command name shown in examples,
// such as "muster ctl".
func newRootCommand(use, path string, only []string) *cobra.Command {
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

Exit codes: 0 success, 1 or 2 failure or no connection (as in etcdctl), 3 invalid input, 4
unsupported flag value, 5 interrupted by the server, 10 difference found by --check, 75 lock taken,
128 invalid arguments, 130 and 143 terminated by a signal.`,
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
	for _, sub := range subcommands() {
		if len(only) > 0 && !slices.Contains(only, sub.name) {
			continue
		}
		c := sub.build(g)
		c.GroupID = sub.group
		root.AddCommand(c)
		if sub.group == groupConcurrency {
			help.Visit(c, func(cmd *cobra.Command) { cmd.PreRunE = g.rejectEmptyName })
		}
	}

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
