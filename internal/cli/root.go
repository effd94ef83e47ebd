// Package cli builds the command tree of the muster binary. Each command group has a subpackage.
package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	core "github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/agent"
	"github.com/musterhq/muster/internal/bench"
	"github.com/musterhq/muster/internal/cli/ctl"
	"github.com/musterhq/muster/internal/cli/link"
	"github.com/musterhq/muster/internal/cli/pki"
	"github.com/musterhq/muster/internal/cli/server"
	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/internal/termescape"
)

// Run executes a command line and returns the exit code: 0 for success, 1 for a failure, 2 for a
// usage error, or the code that the error specifies.
func Run(argv []string) int {
	root, args := program(argv)
	err := unknownSubcommand(root, args)
	if err == nil {
		for _, c := range root.Commands() {
			config.Flags(c)
		}
		config.Set(root.PersistentFlags())
		root.SetArgs(args)
		err = root.ExecuteContext(context.Background())
		if _, _, unknown := root.Find(args); unknown != nil && err != nil {
			err = config.Usage(err) // a command that there isn't
		}
	}
	if err == nil {
		return 0
	}
	var told interface{ Reported() bool }
	if !errors.As(err, &told) || !told.Reported() {
		termescape.Fprintf(os.Stderr, "%s: %s\n", root.Name(), oneLine(err.Error()))
	}
	var coded interface{ ExitCode() int }
	if errors.As(err, &coded) {
		return coded.ExitCode()
	}
	return 1
}

// ofConsul has the first words of Consul's command line, and what takes their place.
var ofConsul = map[string]string{
	"catalog": "'muster ctl service list'", "kv": "'muster ctl put', 'get' and 'del'",
	"maint": "'muster ctl service drain' and 'node drain'", "members": "'muster ctl member list'", "services": "'muster agent'",
}

// unknownSubcommand refuses a word that isn't one of a group's commands. Cobra would answer with help and success.
func unknownSubcommand(root *cobra.Command, args []string) error {
	root.InitDefaultCompletionCmd(args...) // cobra would add it later
	group, rest, err := root.Find(args)
	if err != nil && root.Name() == "muster" {
		if here := ofConsul[args[0]]; here != "" {
			return config.Usage(fmt.Errorf("unknown command %q for \"muster\": in place of Consul's there is %s", args[0], here))
		}
		if known, _, found := ctl.Command().Find(args); found == nil && known.HasParent() {
			word := strings.Fields(known.CommandPath())[1]
			return config.Usage(fmt.Errorf("unknown command %q for \"muster\": what talks to a cluster is below ctl: 'muster %s'", word, known.CommandPath()))
		}
	}
	if err != nil || group == root || group.Runnable() || len(rest) == 0 || strings.HasPrefix(rest[0], "-") {
		return nil //nolint:nilerr // cobra says so itself
	}
	return config.Usage(fmt.Errorf("unknown command %q for %q: see '%s --help'", rest[0], group.CommandPath(), group.CommandPath()))
}

// checkArgs has a wrong number of arguments count as a mistake, and say where help is.
func checkArgs(cmd *cobra.Command) {
	if check := cmd.Args; check != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			err := check(cmd, args)
			if err == nil || errors.As(err, new(interface{ ExitCode() int })) {
				return err
			}
			return config.Usage(fmt.Errorf("%w: see '%s --help'", err, cmd.CommandPath()))
		}
	}
	for _, c := range cmd.Commands() {
		checkArgs(c)
	}
}

// oneLine is a message in one line, whatever was joined or wrapped in it.
func oneLine(message string) string {
	var lines []string
	for line := range strings.Lines(message) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return strings.ReplaceAll(strings.Join(lines, "; "), "?; ", "? ")
}

// program is the tree of commands and the arguments for it.
func program(argv []string) (root *cobra.Command, args []string) {
	args = argv[1:]
	if ctl.AsEtcdctl(argv[0]) {
		return control(true, args)
	}
	if ctl.AsEtcdutl(argv[0]) {
		return ctl.Etcdutl(), args
	}
	root = &cobra.Command{
		Use:           "muster",
		Short:         "Coordination store, service registry and DNS, speaking etcd's wire",
		Version:       version(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.SetVersionTemplate(versions())
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		var unknown *pflag.NotExistError
		if cmd == root && errors.As(err, &unknown) && ctl.Command().PersistentFlags().Lookup(unknown.GetSpecifiedName()) != nil {
			err = fmt.Errorf("%w: it belongs to 'muster ctl'", err)
		}
		if cmd.Name() == "agent" && errors.As(err, &unknown) && len(unknown.GetSpecifiedShortnames()) > 1 {
			err = fmt.Errorf("%w: flags have two dashes; in place of Consul's -dev and -server there is 'muster server'", err)
		}
		return config.Usage(err)
	})
	serve := server.Command()
	root.AddCommand(serve, server.Import(), bench.Command(), link.Command(), pki.Command(), manCommand(), versionCommand())
	root.AddCommand(agent.Command(), registrarCommand(), agent.DNSCommand(), agent.GatewayCommand(), agent.GRPCProxyCommand())
	checkArgs(root)
	if len(args) > 0 && args[0] == "ctl" {
		command, rest := control(false, args[1:])
		root.AddCommand(command)
		return root, append([]string{"ctl"}, rest...)
	}
	root.AddCommand(ctl.Command())

	if server.AsEtcd(argv[0]) {
		args = etcdArgs(args)
	}
	if len(args) > 0 && args[0] == serve.Name() {
		args = append([]string{serve.Name()}, core.SingleDash(args[1:], serve.Flags())...)
	}
	return root, args
}

// etcdArgs makes `etcd --name x` into `muster server --name x`.
func etcdArgs(args []string) []string {
	if len(args) > 0 && (args[0] == "gateway" || args[0] == "grpc-proxy") {
		return args
	}
	return append([]string{"server"}, args...)
}

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print what this is",
		Args:  cobra.NoArgs,
		Run: func(cmd *cobra.Command, _ []string) {
			fmt.Fprint(cmd.OutOrStdout(), versions())
		},
	}
}

// versions is all that a report of a fault needs to have.
func versions() string {
	return fmt.Sprintf("muster Version: %s\netcd Version: %s\nGo Version: %s\nGo OS/Arch: %s/%s\n",
		version(), core.EtcdVersion, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// version is what the module was built as: a tag, or the commit.
func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok || info.Main.Version == "" {
		return "unknown"
	}
	return info.Main.Version
}
