package server

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/member"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
)

// unitFile is the environment file of the packaged unit.
const unitFile = "/etc/muster/server.env"

// unitDir is the working directory of the packaged unit.
const unitDir = "/var/lib/muster"

// unitEnvironment holds the variables that the packaged unit sets before it reads unitFile.
var unitEnvironment = []string{
	"MUSTER_DATA_DIR=/var/lib/muster/data", "MUSTER_ADMIN_PROFILE=/var/lib/muster/profile",
}

func validateCommand() *cobra.Command {
	cfg, parts := server.Default(), member.DefaultParts()
	cmd := &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Check a member's settings without starting it",
		Long: `Check the settings, and exit with 1 if any is invalid or unknown. The command changes nothing, does not connect to
the cluster, and can run beside the member. It accepts the flags and variables of 'muster server'.

FILE has the form of ` + unitFile + `, which is the default if it exists and no flag is given. It is read as
the packaged unit would read it. Run as root, the command takes the unit's user and groups, so that it also finds files
that the member may not use. For a YAML file, use --config-file.`,
		Example: "  sudo muster server validate\n  muster server validate --config-file member.yaml",
		Args:    cobra.MaximumNArgs(1),
	}
	flags := addFlags(&cfg, &parts, cmd.Flags())
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if _, err := os.Stat(unitFile); len(args)+cmd.Flags().NFlag() == 0 && !errors.Is(err, os.ErrNotExist) {
			args = []string{unitFile}
		}
		var host config.HostCheck
		environ, source := slices.DeleteFunc(os.Environ(), func(variable string) bool {
			name, _, _ := strings.Cut(variable, "=")
			return config.IsForClients(name)
		}), ""
		if len(args) > 0 {
			inFile, err := systemd.ReadEnvironmentFile(args[0])
			if err != nil {
				return err
			}
			environ, source = slices.Concat(unitEnvironment, environ, inFile), args[0]+": "
			if config.IsPackaged(args[0]) {
				if host.Sandbox, err = systemd.Imitate(cmd.Context(), "muster.service"); err != nil {
					return err
				}
				_ = os.Chdir(unitDir) // it does not exist before the first start
			}
		}
		warnings, err := resolve(&cfg, &parts, flags, environ)
		errs := []error{err}
		if problem := cfg.OwnerProblem(); problem != "" {
			warnings = append(warnings, problem)
		}
		if err == nil {
			dns := "" // a member starts without its default address
			if flags.Given("dns-listen") {
				dns = cmd.Flags().Lookup("dns-listen").Value.String()
			}
			errs = append(errs, checkHost(&host, &cfg, dns), cfg.CheckKeys(), parts.CheckDNS())
			if !parts.Rendezvous.Enroll { // such a cluster always authenticates its clients
				errs = append(errs, cfg.CheckBootstrap(), cfg.CheckEmptyStart())
			}
		}
		for _, w := range warnings {
			// A start only warns about such a variable, but the setting that was meant is then missing.
			if strings.HasPrefix(w, "unrecognized environment variable") {
				errs = append(errs, fmt.Errorf("%s: see 'muster server --help'", w))
			} else {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", w)
			}
		}
		if err := errors.Join(errs...); err != nil {
			return fmt.Errorf("%s%w", source, err)
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), source+"the settings are valid")
		return err
	}
	return cmd
}

// checkHost returns an error for each address and path in valid settings that the member could not
// use on this host.
func checkHost(host *config.HostCheck, cfg *server.Config, dns string) error {
	host.Dir("data-dir", cmp.Or(cfg.DataDir, "."))
	if cfg.WALDir != "" {
		host.Dir("wal-dir", cfg.WALDir)
	}
	host.Logs(cfg.LogOutputs)
	if dns != "" {
		host.Listen("dns-listen", dns)
	}
	for _, l := range []struct {
		flag string
		urls []string
	}{
		{"listen-client-urls", cfg.ListenClientURLs},
		{"listen-client-http-urls", cfg.ListenClientHTTPURLs},
		{"listen-peer-urls", cfg.ListenPeerURLs},
		{"listen-metrics-urls", cfg.ListenMetricsURLs},
	} {
		for _, text := range l.urls {
			if u, err := url.Parse(text); err == nil && strings.HasPrefix(u.Scheme, "unix") {
				host.File(l.flag, u.Host+u.Path)
			} else if err == nil {
				host.Listen(l.flag, u.Host)
			}
		}
	}
	return host.Err()
}
