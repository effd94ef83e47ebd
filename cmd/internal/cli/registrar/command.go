package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/agent"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/systemd"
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
	endpoints           []string
	cacert, cert, key   string
	user, passwordFile  string
	enrollFile, dataDir string
	log                 config.Log
	agent               agent.RegistrarConfig
	variables           config.Variables
}

func (f *storeFlags) add(cmd *cobra.Command) {
	fs := cmd.Flags()
	f.variables.Flags = fs
	fs.StringSliceVar(&f.endpoints, "endpoints", nil,
		"member addresses, as host:port or URL; can also be set by MUSTER_ENDPOINTS or ETCDCTL_ENDPOINTS "+
			"(default: those of the enrolled cluster, else this host's agent, else 127.0.0.1:2379)")
	fs.StringVar(&f.enrollFile, "enroll-file", "", "file with a token from 'muster ctl token create --for agent', needed only for the first start (default: $"+exchange.TokenVariable+")")
	fs.StringVar(&f.dataDir, "data-dir", "", "directory for the enrolled identity (default "+systemDataDir+" for root, else ~/.local/state/muster-registrar)")
	fs.StringVar(&f.cacert, "cacert", "", "CA certificates used to verify the members")
	fs.StringVar(&f.cert, "cert", "", "client certificate")
	fs.StringVar(&f.key, "key", "", "private key for --cert")
	fs.StringVar(&f.user, "user", "", "user to log in as, with --password-file")
	fs.StringVar(&f.passwordFile, "password-file", "", "file whose first line is the user's password")
	fs.StringVar(&f.agent.MetricsListen, "metrics-listen", "", "address on which to serve /metrics, /livez and /readyz (default: none)")
	fs.BoolVar(&f.agent.EarlyDetection, "early-detection", true,
		"take a crashed application or registrar out of traffic within seconds; "+
			"if false, that waits for the regular checks or the lease's expiry")
	f.log = config.DefaultLog()
	f.log.AddFlags(fs)
	help.Group(cmd, "Cluster", "enroll-file data-dir endpoints cacert cert key user password-file")
	help.Group(cmd, "Logs and metrics", "metrics-listen log-level log-* enable-log-rotation")
}

// apply overrides cfg with the flags that were set, and gives it the name of the host's identity.
func (f *storeFlags) apply(cfg *lib.Config) (err error) {
	f.agent.SharesAPI = f.variables.Flags.Changed("api-http")
	c := &cfg.Store
	if list := clientenv.Endpoints(config.Getenv); list != "" && len(c.Endpoints) == 0 {
		c.Endpoints = []string{list}
	}
	if len(f.endpoints) > 0 {
		c.Endpoints = f.endpoints
	}
	c.TLS.CA, c.TLS.Cert, c.TLS.Key = cmp.Or(f.cacert, c.TLS.CA), cmp.Or(f.cert, c.TLS.Cert), cmp.Or(f.key, c.TLS.Key)
	c.User, c.PasswordFile = cmp.Or(f.user, c.User), cmp.Or(f.passwordFile, c.PasswordFile)
	if f.agent.Identity == nil {
		if f.agent.AnyEndpoints = len(c.Endpoints) == 0; !f.agent.AnyEndpoints {
			f.variables.Settled = []string{"endpoints"}
		}
		env := config.ParseEnv(os.Environ())
		if err := cmp.Or(f.variables.Check(env), config.CheckArguments(f.variables.Flags)); err != nil {
			return systemd.Final(err)
		}
		if f.agent.Identity, err = f.loadIdentity(c.User != "" || c.TLS.Cert != ""); err != nil {
			return err
		}
	}
	cfg.Node.Name, err = f.agent.Identity.NodeName(cfg.Node.Name, "the node name")
	return err
}

const systemDataDir = "/var/lib/muster-registrar"

// loadIdentity returns the identity or the token, or nil if the registrar does not enroll. Without
// a flag for it, the registrar keeps other credentials, and leaves a token of another kind in the
// environment for the command that it runs.
func (f *storeFlags) loadIdentity(hasCredentials bool) (*daemonid.Stored, error) {
	t, _, _ := exchange.ReadToken("", config.Getenv) // an unusable token has no kind
	foreign := t.Kind != enroll.Agent
	if f.enrollFile+f.dataDir == "" && (hasCredentials || foreign && config.Getenv(exchange.TokenVariable) != "") {
		return nil, nil
	}
	dir := filepath.Join(cmp.Or(f.dataDir, daemonid.DefaultDataDir(systemDataDir, os.Getenv)), "identity")
	return daemonid.Load(daemonid.Config{Kind: enroll.Agent, Dir: dir, File: f.enrollFile, Flag: "--enroll-file", Read: daemonid.TakeVariable(exchange.TokenVariable)})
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
		Short: "Register services as a sidecar, with or without an agent",
		Long: `Register the services listed in a configuration file. The registrar runs their health checks, holds one lease, and keeps
the registry consistent with the file and the check results, including after cluster outages.

On SIGTERM or SIGINT, the registrar drains the instances, waits for drain.delay, deregisters them and exits. A second signal
skips the wait. SIGHUP reloads the file; an invalid file changes nothing.

On a host with an enrolled agent, the registrar needs no endpoints or token. It uses the agent's socket, and prints
the command that allows its services. On any other host of a secure cluster, it enrolls with a token for an agent.`,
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
				return config.Invalid(err)
			}
			store.agent.Config = cfg
			return serve(cmd.Context(), service{cfg: store.agent, reload: read, logger: logger})
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "YAML configuration file that lists the services (required)")
	store.add(cmd)
	cmd.AddCommand(runCommand())
	return cmd
}

func readConfig(file string, apply func(*lib.Config) error) (lib.Config, error) {
	f, err := trustedexec.ReadFile(file)
	if err != nil {
		return lib.Config{}, err
	}
	var applyErr error
	cfg, err := lib.Parse(f.Data, func(c *lib.Config) {
		applyErr = apply(c)
		agent.TrustFile(c, f.Untrusted)
	})
	return cfg, cmp.Or(applyErr, err)
}
