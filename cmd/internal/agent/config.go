package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/cmd/internal/support/probeflag"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/trustedexec"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// The paths that the packaged unit uses.
const (
	systemDataDir = localnode.SystemDataDir
	systemConfig  = "/etc/muster/agent.yaml"
)

// settings holds the agent's shared settings and its parts. Each part holds its own settings.
type settings struct {
	file     string // empty if there is no configuration file
	dataDir  string // empty in standalone commands such as `muster dns`, which store nothing
	log      config.Log
	zone     string
	maxStale time.Duration
	access   connect.Access
	store    registrar.StoreConfig // the file's "store" section, an alternative to the access flags
	enroll   enrollConfig
	node     string // the node name; set by the validation of registrarPart
	// findsAgent is set in a `muster registrar` without endpoints or an identity.
	findsAgent bool
	// givenNode is the node name as it was configured, which may have capitals and dots.
	givenNode string
	// allowInsecure lifts the rule of core/access for the listeners on network addresses.
	allowInsecure bool
	callers       callerConfig
	parts         []part
	schema        *schema

	// leaseTTL is the TTL of the registrar's lease, or 0 without a registrar.
	leaseTTL time.Duration
	// EarlyDetection lets failures be noticed before a check's interval or a lease's TTL has passed.
	EarlyDetection bool
	// probe says to which suspect instances the catalog may connect.
	probe catalog.ProbeScope

	// untrusted explains why the configuration file may not define commands to run. It is nil if
	// only root can edit the file.
	untrusted error
	level     slog.LevelVar             // the current log level
	load      func() (*settings, error) // reads the configuration again

	// dial, if set, opens the connections to members. See Embed.
	dial func(ctx context.Context, addr string) (net.Conn, error)
}

// newConfig returns the defaults for an agent with these parts.
func newConfig(parts ...part) *settings {
	c := &settings{log: config.DefaultLog(), parts: parts, schema: newSchema(), untrusted: errors.New("there is no configuration file")}
	f := c.schema.flags
	f.StringVar(&c.file, "config", "", "YAML configuration file with settings, services and templates; --config-file is an alias")
	f.StringVar(&c.dataDir, "data-dir", "", "directory for the identity, the registry cache, the lease and the control socket (default "+systemDataDir+" for root, else ~/.local/state/muster-agent)")
	c.log.AddFlags(f)
	f.StringVar(&c.zone, "dns-zone", registry.DefaultZone, "DNS zone of the services")
	f.DurationVar(&c.maxStale, "max-stale", 24*time.Hour, "how long to answer from the cache while the cluster is unreachable")
	f.BoolVar(&c.EarlyDetection, "early-detection", true, "take a crashed application or a dead host out of traffic within seconds; if false, only check intervals and --lease-ttl apply")
	c.probe = catalog.ProbeAll
	probeflag.Add(f, &c.probe)
	f.StringSliceVar(&c.access.Endpoints, "endpoints", nil, "members of the cluster, host:port or URL (default: those of the enrolled cluster, else "+registrar.DefaultEndpoint+")")
	c.access.AddFlags(f)
	c.access.Said = "--cacert, --cert and --key"
	f.BoolVar(&c.allowInsecure, allowInsecureFlag, false, "let --consul-listen, --etcd-listen and --gateway-listen "+
		"serve other hosts and containers without TLS, and also while the cluster has authentication disabled; "+
		"while it is disabled, also lend the agent's certificate to every caller of a TCP port; "+
		"the --etcd-listen of an agent that is enrolled or has --cert still needs --etcd-trusted-ca-file")
	c.enroll.declare(f)
	c.callers.declare(f)
	c.schema.section("store", &c.store)
	c.schema.reloadable("log-level")
	for _, p := range parts {
		c.schema.owner = p
		p.declare(c.schema)
	}
	config.Set(f)
	return c
}

// loadSettings builds a configuration from the command line, the environment and the file, in that
// order of precedence.
func loadSettings(commandLine assignments, getenv func(string) string) (*settings, error) {
	c := newConfig(allParts()...)
	name := getenv(variableOf("config"))
	if files := commandLine["config"].values; len(files) > 0 {
		name = files[len(files)-1]
	}
	var inFile assignments
	var err error
	if name != "" {
		// Read the file first, because flags override the settings in its sections.
		if inFile, err = c.readFile(name); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	err = errors.Join(
		c.schema.assign(commandLine),
		config.Bind(c.schema.flags, config.Prefixed(getenv, config.Prefix)),
		c.schema.assign(inFile),
	)
	if err != nil {
		return nil, err
	}
	c.useStore(c.store)
	if c.enroll.anyEndpoints = len(c.access.Endpoints) == 0; c.enroll.anyEndpoints {
		c.access.Endpoints = []string{cmp.Or(clientenv.Endpoints(getenv), registrar.DefaultEndpoint)}
	}
	c.dataDir = cmp.Or(c.dataDir, daemonid.DefaultDataDir(systemDataDir, getenv))
	return c, nil
}

func (c *settings) readFile(name string) (assignments, error) {
	f, err := trustedexec.ReadFile(name)
	if err != nil {
		return nil, err
	}
	c.untrusted = f.Untrusted
	file, err := yamlfile.Parse(f.Data)
	if err != nil {
		return nil, err
	}
	found, err := c.schema.readFile(name, file)
	return found, yamlfile.Explain(f.Data, cmp.Or(err, file.CheckTyping(c.schema.isList)))
}

// useStore copies the access settings from the "store" section of the configuration file, except
// those that a flag has set.
func (c *settings) useStore(s registrar.StoreConfig) {
	a := &c.access
	if len(a.Endpoints) == 0 {
		a.Endpoints = s.Endpoints
	}
	a.CA, a.Cert, a.Key = cmp.Or(a.CA, s.TLS.CA), cmp.Or(a.Cert, s.TLS.Cert), cmp.Or(a.Key, s.TLS.Key)
	a.User, a.PasswordFile = cmp.Or(a.User, s.User), cmp.Or(a.PasswordFile, s.PasswordFile)
}

// path returns the path of a file in the data directory, or "" if there is no data directory.
func (c *settings) path(name string) string {
	if c.dataDir == "" {
		return ""
	}
	return filepath.Join(c.dataDir, name)
}

// validate returns all errors that can be detected without starting the agent.
func (c *settings) validate() error {
	endpoints, err := sdk.ParseEndpoints(c.access.Endpoints...)
	if err != nil {
		return fmt.Errorf("--endpoints: %w", err)
	}
	c.access.Endpoints = endpoints
	if len(endpoints) == 0 {
		return errors.New("--endpoints is empty: list the members of the cluster")
	}
	if err := c.loadIdentity(); err != nil {
		return err
	}
	errs := []error{c.callers.validate(c.access), c.log.Validate()}
	if c.maxStale < time.Second {
		errs = append(errs, fmt.Errorf("--max-stale is %v: use at least 1s", c.maxStale))
	}
	for _, p := range c.parts {
		if v, ok := p.(validator); ok {
			errs = append(errs, v.validate(c))
		}
	}
	return errors.Join(errs...)
}
