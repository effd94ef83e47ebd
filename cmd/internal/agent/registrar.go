package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar"
)

// deregisterTimeout limits how long a drained agent tries to deregister its services when it stops.
const deregisterTimeout = 5 * time.Second

// registrarPart keeps the host's services registered. It uses the same configuration sections as
// `muster registrar`.
type registrarPart struct {
	cfg   registrar.Config
	meta  []string // the values of --node-meta
	agent *agent
	clash clashDetector
	// beforeRegistering is set in `muster registrar`; see OpenRegistrar.
	beforeRegistering func(apiURL string, r *registrar.Registrar) error
	probe             func(context.Context, registry.Check) probe.Result // may be nil
	// secretAPI limits the loopback listener to those who know the URL that beforeRegistering gets.
	secretAPI bool
}

func (p *registrarPart) declare(s *schema) {
	s.section("node", &p.cfg.Node)
	s.section("drain", &p.cfg.Drain)
	s.section("services", &p.cfg.Services)
	f := s.flags
	f.StringVar(&p.cfg.Node.Name, "node-name", "", "this host's name in the registry (default the first label of its host name, or the pod's name)")
	f.StringVar(&p.cfg.Node.Addr, "node-addr", "", "address of this host's services: IP, host name, iface:NAME or cidr:PREFIX (default the local address used to reach the cluster)")
	f.StringArrayVar(&p.meta, "node-meta", nil, "KEY:VALUE to add to this host's labels, which Consul's API shows as node metadata; may be repeated")
	f.DurationVar(&p.cfg.Lease.TTL, "lease-ttl", registrar.DefaultTTL, "how long services stay registered after the agent stops")
	f.StringVar(&p.cfg.Lease.File, "lease-file", "", "file in which the lease is saved so that a restarted agent can reuse it (default lease.json in --data-dir)")
	f.StringVar(&p.cfg.API.HTTP, "api-http", "", "loopback host:port on which services send heartbeats for their ttl checks, without authentication")
	f.StringVar(&p.cfg.API.Unix, "api-unix", "", "socket file on which services send heartbeats for their ttl checks, without authentication")
	s.reloadable("node-addr")
	s.reloadable("node-meta")
}

func (p *registrarPart) validate(c *settings) error {
	if own := c.access; own.User != "" && own.PasswordFile == "" && !strings.Contains(own.User, ":") {
		return fmt.Errorf("--user %s has no password: specify --password-file", own.User)
	}
	given := p.cfg.Node.Name
	name, err := c.enroll.stored.NodeName(consulnode.StoredName(given), "--node-name")
	if err = cmp.Or(err, addNodeMeta(&p.cfg.Node.Locality, p.meta)); err != nil {
		return err
	}
	p.cfg.Node.Name, p.cfg.Store.Endpoints = name, c.access.Endpoints
	p.cfg.Lease.File = cmp.Or(p.cfg.Lease.File, c.path("lease.json"))
	// Use the pod's name, because a pod's host name may be truncated or may be the name of the
	// Kubernetes node.
	if isSidecar(c) {
		p.cfg.Node.Name = cmp.Or(p.cfg.Node.Name, podNodeName(os.Getenv("POD_NAME")))
	} else if isKubernetesNode(c) {
		p.cfg.Node.Name = cmp.Or(p.cfg.Node.Name, registry.Label(os.Getenv("NODE_NAME")))
	}
	if err := p.cfg.Normalize(); err != nil {
		return err
	}
	if c.node = p.cfg.Node.Name; c.enroll.stored != nil && !enroll.IsNodeName(c.node) {
		return fmt.Errorf("cannot enroll with the node name %q, which is not a DNS label: use a name such as --node-name %s", c.node, suggestNodeName(c.node))
	}
	c.givenNode, c.leaseTTL = cmp.Or(given, c.node), p.cfg.Lease.TTL
	TrustFile(&p.cfg, c.untrusted)
	err = p.cfg.Validate()
	if errors.Is(err, registrar.ErrForbidden) {
		return errors.Join(err, c.untrusted)
	}
	return err
}

// TrustFile allows the services in cfg to run commands, provided that their configuration file is
// trusted. The parameter "untrusted" is nil for a trusted file, and otherwise gives the reason for
// distrust.
func TrustFile(cfg *registrar.Config, untrusted error) {
	if untrusted != nil {
		return
	}
	for i := range cfg.Services {
		cfg.Services[i].Trust = registrar.TrustRoot
	}
}

func (p *registrarPart) start(ctx context.Context, a *agent) error {
	p.agent = a
	listeners, url, err := p.listen()
	if err != nil {
		return err
	}
	if a.identity != nil {
		p.cfg.Store.Endpoints = a.access().Endpoints // the route to a member determines the host's address
	}
	options := a.registrarOptions
	if p.probe != nil {
		options.Probe = p.probe
	}
	options.MayFollow, options.NoEarlyDetection = a.mayFollow, !a.cfg.EarlyDetection
	// Resume an earlier drain only if there is a data directory. Without one there is no control
	// socket through which to cancel the drain.
	options.ResumeDrain = a.cfg.dataDir != ""
	// Postpone removals until all parts have started, because a service may have moved to another
	// source, such as from the file to --services-dir.
	options.OnBatch = func(done func()) { a.serving = append(a.serving, done) }
	options.OnLease, options.AppendPorts = a.observeLease, p.beforeRegistering != nil
	if p.beforeRegistering != nil && a.identity == nil {
		options.Via = a.client
	}
	if id := a.identity; id != nil {
		options.Key = func() string { return string(id.Certificate().RawSubjectPublicKeyInfo) }
		if a.observeLease == nil && id.Rights().Ephemeral > 0 {
			options.OnLease = func(hostrecord.Lease) {} // a lease keeps the name, even without services
		}
	}
	if a.registrar, err = registrar.Open(ctx, p.cfg, options); err != nil {
		return err
	}
	a.onStop(func() error { p.stop(ctx); return nil })
	for _, l := range listeners {
		api := a.registrar.API()
		if p.secretAPI && l.Addr().Network() == "tcp" {
			var path string
			api, path = behindSecret(api)
			url += path
		}
		a.serveHTTP(ctx, l, api)
	}
	if p.beforeRegistering != nil {
		if err := p.beforeRegistering(url, a.registrar); err != nil {
			_ = a.registrar.CloseBecause(ctx, removal.Crashed) // on failure, the lease expires
			return err
		}
	}
	if a.cfg.dataDir != "" {
		p.clash = clashDetector{registrar: a.registrar, client: a.client, catalog: &a.cache.catalog, log: a.log, mayScan: !isSidecar(a.cfg), remedy: a.cloneRemedy()}
		a.spawn(ctx, p.clash.run)
	}
	a.spawn(ctx, a.followOwnChecks)
	a.report(p.status)
	a.gauge("rejected_instances", "Instances that the cluster refuses to store.", func() float64 { return float64(len(a.registrar.Status().Rejected)) })
	a.gauge("registered_instances", "Instances that this agent has registered.", func() float64 { return float64(len(a.registrar.Status().Registered)) })
	return nil
}

// listen opens the listeners for ttl checks, and returns the URL of the loopback listener.
func (p *registrarPart) listen() (listeners []net.Listener, url string, err error) {
	if p.cfg.API.HTTP != "" {
		l, err := p.agent.listen("api-http", p.cfg.API.HTTP)
		if err != nil {
			return nil, "", fmt.Errorf("api.http: %w", errors.Unwrap(err))
		}
		listeners, url = append(listeners, l), "http://"+l.Addr().String()
	}
	if p.cfg.API.Unix != "" {
		l, err := p.agent.listen("api-unix", "unix://"+p.cfg.API.Unix)
		if err != nil {
			return nil, "", fmt.Errorf("api.unix: %w", errors.Unwrap(err))
		}
		listeners = append(listeners, l)
	}
	return listeners, url, nil
}

// stop normally leaves the services registered, so that the next process can take over their lease.
// If the agent is draining, stop deregisters them instead.
func (p *registrarPart) stop(ctx context.Context) {
	r := p.agent.registrar
	if !r.Status().Draining {
		r.Abandon()
		return
	}
	ctx, cancel := context.WithTimeout(ctx, deregisterTimeout)
	defer cancel()
	if err := r.Close(ctx); err != nil && !errors.Is(err, registrar.ErrClosed) {
		p.agent.log.Warn("cannot deregister the services; they expire with the lease", "error", err)
	}
}

func (p *registrarPart) status() partStatus {
	r := p.agent.registrar
	s := r.Status()
	out := partStatus{Name: "services", Summary: fmt.Sprintf("%d registered", len(s.Registered)), Details: s}
	if s.Draining {
		out.Summary += ", draining"
	}
	for _, name := range s.Pending {
		out.Problems = append(out.Problems, name+" is not registered yet: it is waiting for the cluster, for an address or for its first passing check")
	}
	for key, check := range r.Checks() {
		if check.Decided && !check.Status.Serving() {
			out.Problems = append(out.Problems, key.String()+" is failing: see 'muster agent checks'")
		}
	}
	if snapshot := knowingNode(p.agent.cache.catalog.Load(), p.cfg.Node.Name); snapshot != nil {
		for _, v := range snapshot.Node(p.cfg.Node.Name) {
			if v.Override != nil && v.Override.Admin != "" && !v.Override.IsAgentDrain() {
				out.Problems = append(out.Problems, v.Instance.Ref().String()+": "+describeOverride(v.Override))
			}
		}
	}
	out.attribute(0, causeOther)
	for _, name := range s.Blocked {
		if holder, ok := s.Holders[name]; ok {
			out.Problems = append(out.Problems, fmt.Sprintf("%s is registered by another program or host, %.63q: remove it there, or use a different instance id", name, holder))
			continue
		}
		out.Problems = append(out.Problems, name+" is registered by another program or host: stop the duplicate, or use a different node name or instance id")
	}
	if s.Draining { // a successor may already have taken over
		out.attribute(0, causeOther)
	}
	if clash := p.clash.problem.Load(); clash != nil && *clash != "" {
		out.Problems = append(out.Problems, *clash)
	}
	out.Problems = append(out.Problems, s.Problems...)
	slices.Sort(out.Problems)
	if s.Error != "" {
		out.Problems = append(out.Problems, s.Error)
		if !strings.Contains(s.Error, registrar.ErrNoAddress.Error()) ||
			strings.Contains(s.Error, registry.ErrUntold.Error()) {
			out.attribute(len(out.Problems)-1, causeConnection)
		}
	}
	return out
}

func (p *registrarPart) reload(next part) (func(), error) {
	cfg, running := next.(*registrarPart).cfg, p.agent.registrar
	// Reject a file that suddenly has no services, because it may be only half written.
	if cfg.Services == nil && len(running.Config().Services) > 0 {
		return nil, errors.New("the configuration file names no services: to deregister all services, specify 'services: []'")
	}
	// Keep the store settings that the registrar is already using. The registrar would reject a
	// change to them, and the agent applies such changes itself.
	cfg.Store = running.Config().Store
	return func() {
		if err := running.Reload(cfg); err != nil {
			p.agent.notApplied(fmt.Errorf("services: %w", err))
		}
	}, nil
}

// RegistrarConfig holds the settings of `muster registrar`.
type RegistrarConfig struct {
	registrar.Config // must be valid
	// Identity, if set, replaces the credentials. It also supplies the endpoints if AnyEndpoints is set.
	Identity       *daemonid.Stored
	AnyEndpoints   bool
	MetricsListen  string // empty if no metrics are served
	EarlyDetection bool
	// RunsCommand means that the services are those of a child process, which usually dies with this one.
	RunsCommand bool
	// SharesAPI opens API.HTTP to all local programs. With RunsCommand, it otherwise has a secret URL.
	SharesAPI bool
	// Startup, if set, follows the services until they are registered and healthy. /registered and
	// /readyz then wait for that too.
	Startup *systemd.Startup
	// Probe is [registrar.Options.Probe].
	Probe func(context.Context, registry.Check) probe.Result
}

// OpenRegistrar starts the agent with only the registrar, alias checks, presence and metrics. It is
// for `muster registrar`, which does its own signal handling. Only the wait for the first enrollment
// ends with ctx. The callback runs after the API has started to listen and before anything is
// registered. It may call the registrar's Claim.
func OpenRegistrar(
	ctx context.Context, cfg RegistrarConfig, log *slog.Logger,
	before func(apiURL string, r *registrar.Registrar) error,
) (r *registrar.Registrar, stop func() error, err error) {
	p := &registrarPart{beforeRegistering: before, probe: cfg.Probe, secretAPI: cfg.RunsCommand && !cfg.SharesAPI}
	metrics := new(metricsPart)
	parts := []part{metrics, p, new(aliasPart), &presencePart{runsCommand: cfg.RunsCommand}}
	if cfg.Startup != nil {
		readiness := &readinessPart{startup: cfg.Startup, runsCommand: cfg.RunsCommand}
		parts, metrics.registered = append(parts, readiness), readiness
	}

	c := newConfig(parts...)
	metrics.listen, c.EarlyDetection = cfg.MetricsListen, cfg.EarlyDetection
	p.cfg, c.node, c.enroll.stored, c.enroll.anyEndpoints = cfg.Config, cfg.Node.Name, cfg.Identity, cfg.AnyEndpoints
	c.findsAgent = cfg.AnyEndpoints && cfg.Identity == nil
	c.useStore(cfg.Store)
	if cfg.Identity != nil {
		if err := daemonid.CheckEndpoints(c.givenEndpoints()); err != nil {
			return nil, nil, fmt.Errorf("--endpoints: %w", err)
		}
	}
	c.access.Said = "store.tls"
	if file := cfg.Store.PasswordFile; file != "" {
		password, err := textfile.FirstLine(file)
		if err != nil {
			return nil, nil, fmt.Errorf("store.password_file: %w", err)
		}
		if password == "" {
			return nil, nil, fmt.Errorf("store.password_file %s: the first line is empty: put the password on the first line", file)
		}
	}
	a, err := open(ctx, c, log)
	if err != nil {
		return nil, nil, err
	}
	return a.registrar, a.close, nil
}
