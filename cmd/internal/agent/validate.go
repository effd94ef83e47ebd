package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/source"
	"github.com/musterhq/muster/registrar/template"
	"github.com/musterhq/muster/sdk"
)

func validateCommand() *cobra.Command {
	commandLine := assignments{}
	cmd := &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Check the agent's settings without starting it",
		Long: `Check the settings, service files and templates, and exit with 1 if any is invalid. The command changes nothing,
does not connect to the cluster, and can run beside the agent. It accepts the flags and variables of 'muster agent'.

Without a file or flags, it checks ` + systemConfig + ` as the packaged unit would read it. Run as root, it takes
the unit's user and groups, so that it also finds files that the agent may not use.`,
		Example: "  sudo muster agent validate\n  muster agent validate agent.yaml",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args)+len(commandLine) == 0 && config.Getenv(variableOf("config")) == "" {
				args = []string{systemConfig}
			}
			if len(args) > 0 {
				commandLine["config"] = assignment{"FILE", args}
			}
			c, err := loader(commandLine)()
			if err != nil {
				return err
			}
			var host config.HostCheck
			if config.IsPackaged(c.file) {
				if host.Sandbox, err = systemd.Imitate(cmd.Context(), "muster-agent.service"); err != nil {
					return err
				}
				if c, err = loader(commandLine)(); err != nil { // the unit's user must be able to read it too
					return err
				}
				if _, given := commandLine["data-dir"]; !given {
					c.dataDir = systemDataDir
				}
			}
			if err := c.validate(); err != nil {
				return err
			}
			if c.enroll.stored == nil {
				_, err = c.access.Config()
			}
			if err := errors.Join(err, c.checkFiles(), c.checkHost(&host)); err != nil {
				return err
			}
			if err := c.checkDefinitions(cmd.Context(), &host, cmd.ErrOrStderr()); err != nil {
				return fmt.Errorf("the agent would start without these: %w", err)
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), strings.TrimPrefix(c.file+": the settings are valid", ": "))
			return err
		},
	}
	addSettingFlags(cmd, commandLine)
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	return cmd
}

// checkHost returns an error for each address and path that the agent could not use on this host.
func (c *settings) checkHost(host *config.HostCheck) error {
	if c.dataDir != "" {
		host.Dir("data-dir", c.dataDir)
	}
	host.Logs(c.log.Outputs)
	for _, l := range c.addresses() {
		if network, address := splitAddress(l.Address); network == "tcp" {
			host.Listen(l.Flag, address)
		} else {
			host.File(l.Flag, address)
		}
	}
	return host.Err()
}

// checkDefinitions returns the errors of the templates and service files, each of which stops only
// itself.
func (c *settings) checkDefinitions(ctx context.Context, host *config.HostCheck, warnings io.Writer) error {
	var errs []error
	var services registrar.Config
	for _, p := range c.parts {
		switch p := p.(type) {
		case *registrarPart:
			services = p.cfg
			warnOfNames(warnings, p.cfg.Services)
		case *flagsPart:
			warnOfNames(warnings, p.services)
		case *dirPart:
			if p.path != "" {
				errs = append(errs, checkServiceFiles(ctx, p.path, services, warnings))
			}
		case *templatePart:
			errs = append(errs, template.Validate(p.files))
			for i, f := range p.files {
				if err := host.Replaceable(f.Dest); err != nil {
					errs = append(errs, fmt.Errorf("templates[%d]: dest: %w", i, err))
				}
			}
		}
	}
	return errors.Join(errs...)
}

// warnOfNames prints what the registrar would log about the names of services.
func warnOfNames(w io.Writer, services []registrar.ServiceConfig) {
	for _, s := range services {
		if warning := parse.FullWidthName(strings.TrimSuffix(s.Name+"."+s.NS, ".")); warning != "" {
			termescape.Fprintf(w, "Warning: %s\n", warning)
		}
	}
}

// checkServiceFiles loads a directory into a registrar that reaches no cluster and runs no check.
func checkServiceFiles(ctx context.Context, dir string, cfg registrar.Config, warnings io.Writer) error {
	offline := func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{registrar.DefaultEndpoint}, Dial: offline, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer client.Close()
	cfg.Lease.File, cfg.Node.Addr = "", "127.0.0.1"
	r, err := registrar.Open(ctx, cfg, registrar.Options{
		Store: registrar.NewStore(client),
		Probe: func(context.Context, registry.Check) probe.Result { return probe.Result{Undecided: true} },
	})
	if err != nil {
		return err
	}
	defer r.Abandon()

	files := source.OpenDir(dir, r, slog.New(slog.DiscardHandler))
	for _, s := range files.ConsulSettings() {
		if s.Name == consuldef.TagOverride { // only a running agent can judge the others
			remedy := tagOverrideRemedy(s.Value)
			termescape.Fprintf(warnings, "Warning: %s: %s has no effect: %s\n", s.File, s.Name, remedy)
		}
	}
	var errs []error
	for _, problem := range files.Problems() {
		errs = append(errs, errors.New(problem))
	}
	return errors.Join(errs...)
}
