// Package cli builds the command tree of the muster binary. Each command group has a subpackage.
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/agent"
	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/cmd/internal/cli/backup"
	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/cmd/internal/cli/link"
	"github.com/musterhq/muster/cmd/internal/cli/pki"
	"github.com/musterhq/muster/cmd/internal/cli/server"
	"github.com/musterhq/muster/cmd/internal/demo"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/cmd/internal/support/release"
	core "github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
)

// Run executes a command line and returns the exit code: 0 for success, 1 for a failure and 2 for a
// usage error. An error with an ExitCode method chooses its own code.
func Run(argv []string) int {
	root, args := buildNeeded(argv)
	cmd, err := adviseOnMistake(root, args)
	if err == nil {
		for _, c := range root.Commands() {
			config.Flags(c)
		}
		config.Set(root.PersistentFlags())
		root.SetArgs(args)
		cmd, err = root.ExecuteContextC(context.Background())
		if _, _, unknown := root.Find(args); unknown != nil && err != nil {
			err = config.Usage(err) // unknown command
		}
	}
	if err == nil {
		return 0
	}
	if advice := help.Advice(cmd); advice != "" {
		err = fmt.Errorf("%w: %s", err, advice)
	}
	if advice := parse.FullWidth(err.Error()); advice != "" {
		err = fmt.Errorf("%w; %s", err, advice)
	}
	message := redact.AgeKeys(enroll.HideTokens(oneLine(err.Error())))
	var reported interface{ Reported() bool }
	if !errors.As(err, &reported) || !reported.Reported() {
		termescape.Fprintf(systemd.WithPriorities(os.Stderr), "%s: %s\n", root.Name(), message)
	}
	if slices.Contains(unitCommands, cmd.CommandPath()) && systemd.StartFailed(message, needsOperator(err)) {
		return systemd.ExitConfig
	}
	var coded interface{ ExitCode() int }
	if errors.As(err, &coded) {
		return coded.ExitCode()
	}
	return 1
}

// unitCommands lists the commands that have systemd units.
var unitCommands = []string{"muster server", "muster agent", "muster registrar", "muster dns", "muster link", "muster backup run"}

// needsOperator reports whether an error at a daemon's start would recur until someone changes the
// settings or the data. An address that the host lacks does not count, because the network may
// still be starting.
func needsOperator(err error) bool {
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "listen" {
		return !errors.Is(e, syscall.EADDRNOTAVAIL)
	}
	if r, ok := errors.AsType[*enroll.Refusal](err); ok {
		return r.Final()
	}
	return slices.ContainsFunc([]error{config.ErrInvalid, fs.ErrNotExist, fs.ErrPermission, syscall.EROFS, syscall.EADDRINUSE}, func(target error) bool { return errors.Is(err, target) })
}

// checkArgs wraps the argument validator of cmd, so that it returns usage errors with advice.
func checkArgs(cmd *cobra.Command) {
	if check := cmd.Args; check != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			err := check(cmd, args)
			if err == nil || errors.As(err, new(interface{ ExitCode() int })) {
				return err
			}
			help.SetAdvice(cmd, cmp.Or(help.Advice(cmd), help.SeeHelp(cmd)))
			return config.Usage(err)
		}
	}
}

// oneLine joins the lines of a message into one.
func oneLine(message string) string {
	var lines []string
	for line := range strings.Lines(message) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return strings.ReplaceAll(strings.Join(lines, "; "), "?; ", "? ")
}

// buildCommand returns the command tree for the program name in argv, and the arguments to pass to
// it.
func buildCommand(argv []string, want scope) (root *cobra.Command, args []string) {
	args = argv[1:]
	if ctl.AsEtcdctl(argv[0]) {
		return ctlCommand(true, args, want)
	}
	if ctl.AsEtcdutl(argv[0]) {
		return ctl.Etcdutl(), args
	}
	root = &cobra.Command{
		Use:           "muster",
		Short:         "An etcd-compatible coordination store, service registry and DNS server",
		Version:       release.Version(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	help.Install(root)
	root.SetVersionTemplate(versionText())
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		var unknown *pflag.NotExistError
		if cmd == root && errors.As(err, &unknown) && ctl.GlobalFlags().Lookup(unknown.GetSpecifiedName()) != nil {
			err = fmt.Errorf("%w: this flag belongs to 'muster ctl'", err)
		}
		if cmd.Name() == "agent" && errors.As(err, &unknown) && len(unknown.GetSpecifiedShortnames()) > 1 {
			err = fmt.Errorf("%w: long flags begin with two dashes; instead of Consul's -dev and -server flags, run 'muster server'", err)
		}
		return config.Usage(err)
	})
	for _, heading := range []string{groupMain, groupOperations, groupServers, groupMigration, groupUtilities} {
		root.AddGroup(&cobra.Group{ID: heading, Title: heading})
	}
	root.SetCompletionCommandGroupID(groupUtilities)

	first := ""
	if len(args) > 0 {
		first = args[0]
	}
	asEtcd := server.AsEtcd(argv[0]) && first != "ctl"
	if asEtcd {
		want = wholeTree // the arguments may name no command
	}
	addCommands(root, want.only(first))
	help.Visit(root, checkArgs)
	if first == "ctl" {
		command, rest := ctlCommand(false, args[1:], want)
		addCommand(root, groupMain, command)
		return root, append([]string{"ctl"}, rest...)
	}
	if want == wholeTree {
		addCommand(root, groupMain, ctl.Command())
	}

	if asEtcd {
		args = etcdArgs(args)
		agent.UseEtcdDefaults(child(root, "gateway"), child(root, "grpc-proxy"))
	}
	if len(args) > 0 && args[0] == "server" {
		args = append([]string{"server"}, core.SingleDash(args[1:], child(root, "server").Flags())...)
	}
	return root, args
}

// Headings in the help of muster.
const (
	groupMain       = "Main commands:"
	groupOperations = "Operations:"
	groupServers    = "Standalone servers:"
	groupMigration  = "Migration:"
	groupUtilities  = "Utilities:"
)

// addCommands adds the subcommands in only to root, or all except ctl if only is nil.
func addCommands(root *cobra.Command, only []string) {
	for _, sub := range []struct {
		heading, name string
		build         func() *cobra.Command
	}{
		{groupMain, "server", server.Command},
		{groupMain, "agent", agent.Command},
		{groupMain, "registrar", registrarCommand},
		{groupMain, "demo", demo.Command},
		{groupOperations, "backup", backupCommand},
		{groupOperations, "link", link.Command},
		{groupOperations, "pki", pkiCommand},
		{groupOperations, "bench", bench.Command},
		{groupServers, "dns", agent.DNSCommand},
		{groupServers, "gateway", agent.GatewayCommand},
		{groupServers, "grpc-proxy", agent.GRPCProxyCommand},
		{groupMigration, "import", server.Import},
		{groupMigration, "from-consul", agent.FromConsulCommand},
		{groupUtilities, "man", manCommand},
		{groupUtilities, "version", versionCommand},
	} {
		if only == nil || slices.Contains(only, sub.name) {
			addCommand(root, sub.heading, sub.build())
		}
	}
}

// addCommand adds a subcommand to root, whose help lists it under the given heading.
func addCommand(root *cobra.Command, heading string, cmd *cobra.Command) {
	cmd.GroupID = heading
	root.AddCommand(cmd)
}

// etcdArgs converts `etcd --name x` to `muster server --name x`.
func etcdArgs(args []string) []string {
	if len(args) > 0 && (args[0] == "gateway" || args[0] == "grpc-proxy") {
		return args
	}
	return append([]string{"server"}, args...)
}

// pkiCommand returns "muster pki", which also accepts the subcommands of "muster ctl pki".
func pkiCommand() *cobra.Command {
	cmd := pki.Command()
	cmd.AddCommand(ctl.PKICommands()...)
	return cmd
}

// backupCommand returns "muster backup", with the subcommands that connect as "muster ctl" does.
func backupCommand() *cobra.Command {
	cmd := backup.Command()
	cmd.AddCommand(ctl.BackupCommands()...)
	return cmd
}

func versionCommand() *cobra.Command {
	var format config.Format
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print version information",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			versions := map[string]string{
				"version": release.Version(), "etcd_version": core.EtcdVersion,
				"go_version": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
			}
			return format.Print(cmd.OutOrStdout(), versions, func(w io.Writer) { fmt.Fprint(w, versionText()) })
		},
	}
	format.AddFlag(cmd)
	return cmd
}

// versionText returns the version information that a bug report needs.
func versionText() string {
	return fmt.Sprintf("muster Version: %s\netcd Version: %s\nGo Version: %s\nGo OS/Arch: %s/%s\n",
		release.Version(), core.EtcdVersion, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
