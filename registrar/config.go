package registrar

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/sdk"
)

// ErrConfig matches every configuration error with [errors.Is]. The messages of those errors do not
// include the text of ErrConfig. They begin with the line or field, so that the caller can prefix
// the file name.
var ErrConfig = errors.New("invalid registrar configuration")

type configError struct{ error }

func (e configError) Unwrap() error      { return e.error }
func (configError) Is(target error) bool { return target == ErrConfig }

func invalid(format string, args ...any) error { return configError{fmt.Errorf(format, args...)} }

// Defaults and limits of Config.
const (
	DefaultTTL          = 30 * time.Second
	MinTTL              = 3 * time.Second
	DefaultDrainDelay   = 10 * time.Second
	DefaultDrainTimeout = 30 * time.Second
	DefaultEndpoint     = "127.0.0.1:2379"
	maxServices         = 1000
)

// Config is the registrar's configuration. Its structure mirrors the YAML file.
type Config struct {
	Store    StoreConfig     `yaml:"store"`
	Node     NodeConfig      `yaml:"node"`
	Lease    LeaseConfig     `yaml:"lease"`
	Drain    DrainConfig     `yaml:"drain"`
	API      APIConfig       `yaml:"api"`
	Services []ServiceConfig `yaml:"services"`
}

// StoreConfig configures the connection to the cluster.
type StoreConfig struct {
	// Endpoints lists the members' endpoints, in the syntax of sdk.ParseEndpoints.
	Endpoints []string  `yaml:"endpoints"`
	TLS       TLSConfig `yaml:"tls"`
	// User is the user name. The password is the first line of PasswordFile.
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"`
}

// TLSConfig holds the paths of PEM files.
type TLSConfig struct {
	CA   string `yaml:"ca"`
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
}

// NodeConfig describes the host on which the services run.
type NodeConfig struct {
	// Name is the node's name, which is also stored as the owner of the registrations. The default
	// is the first label of the host name. In Kubernetes, the default is the pod's whole name.
	Name string `yaml:"name"`
	// Addr is the default address of services: an IP address, a host name, iface:NAME or
	// cidr:PREFIX. If it is empty, the local address of the route to the store is used. On an agent's
	// socket, that agent's address comes first; see [Options.Via].
	Addr     string         `yaml:"addr"`
	Locality LocalityConfig `yaml:"locality"`
	// TaggedAddrs is the default for each service's TaggedAddrs.
	TaggedAddrs map[string]string `yaml:"tagged_addrs"`

	isDefault bool // Normalize has filled in Name
}

// LocalityConfig describes the node's location.
type LocalityConfig struct {
	Region string            `yaml:"region"`
	Zone   string            `yaml:"zone"`
	Labels map[string]string `yaml:"labels"`
}

// LeaseConfig configures the lease that holds all of the registrar's instances.
type LeaseConfig struct {
	// TTL is how long registrations remain after the registrar dies.
	TTL time.Duration `yaml:"ttl"`
	// File, if set, stores the lease ID, so that the registrar can adopt the lease after a crash.
	File string `yaml:"file"`
}

// DrainConfig configures graceful shutdown.
type DrainConfig struct {
	// Delay is the time between taking the instances out of traffic and deregistering them. It
	// should exceed the DNS TTL. Nil selects DefaultDrainDelay; zero means no delay.
	Delay *time.Duration `yaml:"delay"`
	// Timeout limits each step: storing the drain, stopping the command and deregistering.
	Timeout time.Duration `yaml:"timeout"`
}

// APIConfig configures the listeners on which services report to their ttl checks.
type APIConfig struct {
	// Unix is a socket path, and HTTP is a loopback host:port. If both are empty, no API is served.
	Unix string `yaml:"unix"`
	HTTP string `yaml:"http"`
}

// ServiceConfig describes one service instance on this node. An instance without ports is called a
// worker. If a name or ID is not a valid DNS label, it is converted to one, and the original is
// stored too.
type ServiceConfig struct {
	Name string `yaml:"name"`
	NS   string `yaml:"ns"`
	// ID is the instance's ID. The default is <node>-<name>.
	ID         string            `yaml:"id"`
	Version    string            `yaml:"version"`
	Addr       string            `yaml:"addr"`
	Ports      map[string]Port   `yaml:"ports"`
	Tags       []string          `yaml:"tags"`
	Meta       map[string]string `yaml:"meta"`
	Weight     uint32            `yaml:"weight"`
	WarnWeight uint32            `yaml:"warn_weight"`
	Priority   uint32            `yaml:"priority"`
	// Zero records which of Weight, WarnWeight and Priority were explicitly set to 0. A 0 that is
	// not recorded here selects the default.
	Zero   registry.Zeros `yaml:"-"`
	Checks []CheckConfig  `yaml:"checks"`
	// TaggedAddrs holds the instance's other addresses, keyed by a name such as "wan".
	TaggedAddrs map[string]string `yaml:"tagged_addrs"`
	// DeregisterAfter removes the instance from the store once a check has been critical for that
	// long. The instance is registered again when it recovers.
	DeregisterAfter time.Duration `yaml:"deregister_after"`

	// Foreign, if set, gives Name and ID the meaning that they have in Consul. Both are then free
	// text. ID defaults to Name and needs to be unique only on this host.
	Foreign bool `yaml:"-"`
	// Consul is set by the sources that read Consul's definitions. Other programs leave it nil.
	Consul *consuldef.Service `yaml:"-" json:",omitempty"`
	// Draining keeps the instance registered but out of traffic.
	Draining bool `yaml:"draining"`
	// DNSTTLHint sets the field of the same name in [registry.Instance].
	DNSTTLHint uint32 `yaml:"-" json:",omitempty"`
	// Trust limits the targets and kinds of the service's checks.
	Trust Trust `yaml:"-"`
	// Registrant is the user who registered the service through an API, if known. Users get equal
	// shares of two limits: the number of services per source, and the number of concurrent probes.
	// A user's alias checks see only the services that [Options.MayFollow] allows.
	Registrant string `yaml:"-" json:",omitempty"`

	defaultID bool // normalize has filled in ID
}

// Normalize fills in the defaults, deriving the node name from the host name. It converts names to
// lower case, because they are case-insensitive in DNS.
func (c *Config) Normalize() error {
	endpoints, err := sdk.ParseEndpoints(c.Store.Endpoints...)
	if err != nil {
		return invalid("store.endpoints: %w", err)
	}
	c.Store.Endpoints = endpoints
	if len(endpoints) == 0 {
		c.Store.Endpoints = []string{DefaultEndpoint}
	}
	if c.Node.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return invalid("node.name: cannot determine the host name (%w): set node.name explicitly", err)
		}
		c.Node.Name, c.Node.isDefault = registry.DefaultNode(host), true
	}
	c.Node.Name = strings.ToLower(c.Node.Name)
	c.Node.Addr = trimBrackets(c.Node.Addr)
	c.Lease.TTL = cmp.Or(c.Lease.TTL, DefaultTTL)
	c.Drain.Delay = cmp.Or(c.Drain.Delay, new(DefaultDrainDelay))
	c.Drain.Timeout = cmp.Or(c.Drain.Timeout, DefaultDrainTimeout)
	for i := range c.Services {
		c.Services[i].normalize(c.Node.Name)
	}
	return nil
}

// Validate checks a normalized configuration and reports all problems in one error.
func (c *Config) Validate() error {
	var errs []error
	add := func(field, problem, remedy string) {
		errs = append(errs, invalid("%w", &registry.FieldError{Field: field, Problem: problem, Remedy: remedy}))
	}
	if c.Lease.TTL < MinTTL || c.Lease.TTL > time.Hour {
		add("lease.ttl", fmt.Sprintf("%v is out of range", c.Lease.TTL), fmt.Sprintf("use %v to 1h", MinTTL))
	}
	if *c.Drain.Delay < 0 || *c.Drain.Delay > 10*time.Minute {
		add("drain.delay", fmt.Sprintf("%v is out of range", *c.Drain.Delay), "use 0s to 10m")
	}
	if c.Drain.Timeout < time.Second || c.Drain.Timeout > time.Hour {
		add("drain.timeout", fmt.Sprintf("%v is out of range", c.Drain.Timeout), "use 1s to 1h")
	}
	if (c.Store.TLS.Cert == "") != (c.Store.TLS.Key == "") {
		add("store.tls", "only one of cert and key is set", "set both or neither")
	}
	if (c.Store.User == "") != (c.Store.PasswordFile == "") {
		add("store.user", "only one of user and password_file is set", "set both or neither")
	}
	if err := checkLoopback(c.API.HTTP); err != nil {
		errs = append(errs, err)
	}
	if err := checkAddrSpec(c.Node.Addr); err != nil {
		add("node.addr", err.Error(), "specify an IP address, a host name, iface:NAME or cidr:PREFIX")
	}
	if len(c.Services) > maxServices {
		add("services", fmt.Sprintf("has %d entries", len(c.Services)), fmt.Sprintf("use at most %d", maxServices))
	}
	// Validation needs an address, but any address will do.
	if _, err := c.definitions(placeholderAddr); err != nil {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func placeholderAddr(string) (string, error) { return "192.0.2.1", nil }

// checkLoopback rejects an API address that other hosts could reach.
func checkLoopback(addr string) error {
	if addr == "" {
		return nil
	}
	host, _, err := net.SplitHostPort(addr)
	ip, iperr := netip.ParseAddr(host)
	if err != nil || host != "localhost" && (iperr != nil || !ip.IsLoopback()) {
		return invalid("%w", &registry.FieldError{
			Field: "api.http", Problem: fmt.Sprintf("%q is not a loopback address", addr), Remedy: "use 127.0.0.1:PORT, or set api.unix instead",
		})
	}
	return nil
}
