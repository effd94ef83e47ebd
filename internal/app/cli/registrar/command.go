package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/app/agent"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/help"
	"github.com/musterhq/muster/internal/process/trustedexec"
	lib "github.com/musterhq/muster/registrar"
)

// An ExitError makes the program exit with the exit code of the wrapped command.
type ExitError struct {
	Code int
	Why  string
}

func (e *ExitError) Error() string { return e.Why }

// ExitCode returns e.Code.
func (e *ExitError) ExitCode() int { return e.Code }

// storeFlags holds the flags that both commands share. Those for connecting to the cluster override
// the configuration file.
type storeFlags struct {
	endpoints          []string
	cacert, cert, key  string
	user, passwordFile string
	metricsListen      string
	earlyDetection     bool
	log                config.Log
}

func (f *storeFlags) add(cmd *cobra.Command) {
	fs := cmd.Flags()
	fs.StringSliceVar(&f.endpoints, "endpoints", nil, "member addresses, as host:port or URL; can also be set by MUSTER_ENDPOINTS or ETCDCTL_ENDPOINTS (default 127.0.0.1:2379)")
	fs.StringVar(&f.cacert, "cacert", "", "CA certificates used to verify the members")
	fs.StringVar(&f.cert, "cert", "", "client certificate")
	fs.StringVar(&f.key, "key", "", "private key for --cert")
	fs.StringVar(&f.user, "user", "", "user to log in as, with --password-file")
	fs.StringVar(&f.passwordFile, "password-file", "", "file whose first line is the user's password")
	fs.StringVar(&f.metricsListen, "metrics-listen", "", "address on which to serve /metrics, /livez and /readyz (default: none)")
	fs.BoolVar(&f.earlyDetection, "early-detection", true, "take a crashed application out of traffic within seconds; if false, checks run only at their intervals")
	f.log = config.DefaultLog()
	f.log.AddFlags(fs)
	help.Group(cmd, "Cluster", "endpoints cacert cert key user password-file")
	help.Group(cmd, "Logs and metrics", "metrics-listen log-level log-* enable-log-rotation")
}

// apply overrides c with the flags that were set.
func (f *storeFlags) apply(c *lib.StoreConfig) {
	if list := clientenv.Endpoints(config.Getenv); list != "" && len(c.Endpoints) == 0 {
		c.Endpoints = []string{list}
	}
	if len(f.endpoints) > 0 {
		c.Endpoints = f.endpoints
	}
	c.TLS.CA, c.TLS.Cert, c.TLS.Key = cmp.Or(f.cacert, c.TLS.CA), cmp.Or(f.cert, c.TLS.Cert), cmp.Or(f.key, c.TLS.Key)
	c.User, c.PasswordFile = cmp.Or(f.user, c.User), cmp.Or(f.passwordFile, c.PasswordFile)
}

func (f *storeFlags) logger(cmd *cobra.Command) (*slog.Logger, error) {
	if err := config.BindLog(cmd.Flags()); err != nil {
		return nil, err
	}
	return f.log.Open(cmd.ErrOrStderr(), new(slog.LevelVar))
}

// Command returns the `muster registrar` command and its `run` subcommand.
func Command() *cobra.Command {
	var store storeFlags
	var file string
	cmd := &cobra.Command{
		Use:   "registrar --config FILE",
		Short: "Keep this host's services registered",
		Long: `Register the services listed in a configuration file. The registrar runs their health checks, holds one lease, and keeps
the registry consistent with the file and the check results, including after cluster outages.

On SIGTERM or SIGINT, the registrar drains the instances, waits for drain.delay, deregisters them and exits. A second signal
skips the wait. SIGHUP reloads the file; an invalid file changes nothing.`,
		Example: `  muster registrar --config /etc/muster/registrar.yaml
  muster registrar --config registrar.yaml \
    --endpoints 10.0.0.1:2379,10.0.0.2:2379

  # registrar.yaml
  node: {addr: "iface:eth0"}
  services:
    - name: api
      ports: {http: 8080, grpc: 9090}
      tags: [v2]
      checks:
        - {http: /healthz, interval: 5s}
        - {tcp: grpc}

  # one service, without a file
  muster registrar run --name web --port http=8080 \
    --check http:/healthz -- ./web`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "" {
				return config.Usage(errors.New("no services to register: specify --config FILE, or see 'muster registrar run --help'"))
			}
			logger, err := store.logger(cmd)
			if err != nil {
				return err
			}
			read := func() (lib.Config, error) {
				cfg, err := readConfig(file, store.apply)
				if err != nil {
					err = fmt.Errorf("%s: %w", file, err)
				}
				return cfg, err
			}
			cfg, err := read()
			if err != nil {
				return err
			}
			return serve(cmd.Context(), service{cfg: cfg, reload: read, metricsListen: store.metricsListen, earlyDetection: store.earlyDetection, logger: logger})
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "YAML configuration file that lists the services (required)")
	store.add(cmd)
	cmd.AddCommand(runCommand())
	return cmd
}

func readConfig(file string, apply func(*lib.StoreConfig)) (lib.Config, error) {
	f, err := trustedexec.ReadFile(file)
	if err != nil {
		return lib.Config{}, err
	}
	return lib.Parse(f.Data, func(c *lib.Config) {
		apply(&c.Store)
		agent.TrustFile(c, f.Untrusted)
	})
}
