package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/cmd/internal/support/probeflag"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/process/dnsport"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk/cache"
)

// hostCacheBytes limits the DNS response cache of an agent, which serves only one host.
const hostCacheBytes = 4 << 20

// The keys in the details of the status.
const onlyPassingDetail, forwardsDetail = "only_passing", "forwards"

// dnsPart serves DNS from the cached registry.
type dnsPart struct {
	// standalone is set for `muster dns`. The server is then always enabled and sized for many
	// hosts, and its flags have no "dns-" prefix.
	standalone                   bool
	server                       dnsserver.Config
	advertise, forward, networks []string
	ttlFlag, negativeTTLFlag     *pflag.Flag
}

func (p *dnsPart) flag(name string) string {
	if p.standalone {
		return name
	}
	return "dns-" + name
}

func (p *dnsPart) declare(s *schema) {
	s.flags.StringVar(&p.server.Listen, "dns-listen", "", "address on which to serve DNS over UDP and TCP (default: 127.0.0.1:8600 if the host is enrolled, else none)")
	p.addFlags(s.flags)
}

func (p *dnsPart) addFlags(f *pflag.FlagSet) {
	f.StringSliceVar(&p.advertise, p.flag("advertise"), nil, "addresses to return for ns.dns.<zone> (default: the listening address)")
	f.StringVar(&p.server.AltZone, p.flag("alt-zone"), "",
		"additional DNS zone of the services (Consul's alt_domain)")
	f.BoolVar(&p.server.OnlyPassing, p.flag("only-passing"), false,
		"leave instances in the warning state out of DNS answers")
	f.DurationVar(&p.server.TTL, p.flag("ttl"), 5*time.Second,
		"TTL of answers for services that do not set one; if given, sidecars cannot lower it")
	p.ttlFlag = f.Lookup(p.flag("ttl"))
	f.DurationVar(&p.server.NegativeTTL, p.flag("negative-ttl"), 5*time.Second,
		"TTL of negative answers; unless given, those about a service last no longer than its records")
	p.negativeTTLFlag = f.Lookup(p.flag("negative-ttl"))
	f.StringSliceVar(&p.forward, p.flag("forward"), nil, "resolvers to which queries outside the zone are forwarded, as IP or IP:port (default: none)")
	f.StringSliceVar(&p.networks, p.flag("networks"), nil, "trusted networks, such as 10.0.0.0/8, which may use forwarding and have no rate limit (default: loopback and private networks)")
	f.IntVar(&p.server.RateLimit, p.flag("rate-limit"), 200, "maximum UDP replies per second to each untrusted IPv4 /24 or IPv6 /56 network (0: no limit)")
}

func (p *dnsPart) validate(c *settings) (err error) {
	for name, d := range map[string]time.Duration{"ttl": p.server.TTL, "negative-ttl": p.server.NegativeTTL} {
		if d < time.Second {
			return fmt.Errorf("--%s is %v: use at least 1s", p.flag(name), d)
		}
	}
	for _, s := range p.advertise {
		ip, err := netip.ParseAddr(s)
		if err != nil {
			return fmt.Errorf("--%s %q: use IP addresses: %w", p.flag("advertise"), s, err)
		}
		p.server.Advertise = append(p.server.Advertise, ip)
	}
	if p.server.Forward, err = dnsserver.ParseForward(p.forward); err != nil {
		return fmt.Errorf("--%s: %w", p.flag("forward"), err)
	}
	if p.server.Networks, err = dnsserver.ParseNetworks(p.networks); err != nil {
		return fmt.Errorf("--%s: %w", p.flag("networks"), err)
	}
	cfg := p.server
	if cfg.Listen = p.port(c, c.enroll.stored != nil).Address; cfg.Listen == "" {
		return nil
	}
	cfg.Zone, cfg.Source = c.zone, (*catalog.Catalog)(nil) // the catalog opens later
	return cfg.Validate()
}

// port describes the agent's claim to its DNS address, which is empty if it serves no DNS. An
// enrolled agent wants the default address.
func (p *dnsPart) port(c *settings, enrolled bool) *dnsport.Port {
	port := &dnsport.Port{
		Address: p.server.Listen, Required: true, Forwards: len(p.forward) > 0, Marker: c.path("foreign-dns"),
		Configured: c.zone != registry.DefaultZone, OnlyPassing: p.server.OnlyPassing, AltZone: p.server.AltZone != "",
	}
	if enrolled && !c.schema.flags.Changed("dns-listen") {
		port.Address, port.Required = dnsport.Default, false
	}
	return port
}

func (p *dnsPart) start(ctx context.Context, a *agent) error {
	cfg, port := p.server, p.port(a.cfg, a.identity != nil)
	if !p.standalone {
		if cfg.Listen = port.Address; cfg.Listen == "" {
			return nil
		}
		cfg.Loops, cfg.CacheBytes = 1, hostCacheBytes
	}
	if !p.ttlFlag.Changed {
		cfg.TTL = 0 // the same default, but the hints of instances may lower it
	}
	if !p.negativeTTLFlag.Changed {
		cfg.NegativeTTL = 0 // the same default, but a service's TTL may lower it
	}
	if cfg.RateLimit == 0 {
		cfg.RateLimit = -1
	}
	cfg.Zone, cfg.MaxStale, cfg.Logger, cfg.Registerer = a.cfg.zone, a.cfg.maxStale, a.log, a.metrics
	services, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	cfg.Source = services
	cfg.Records = records.NewFollower()
	feed, err := cfg.Records.Follow(ctx, cache.Config{Client: a.client, Logger: a.log, File: a.cfg.path("dns-records.copy"), MaxAge: a.cfg.maxStale})
	if err != nil {
		return err
	}
	a.onStop(func() error { feed.Close(); return nil })
	stored := storedRecords{cfg.Records, feed.Staleness, services.Staleness, a.cfg.maxStale}
	cfg.RecordsStaleness = stored.age
	a.loaded = append(a.loaded, func() bool { return stored.isCurrent() && services.Snapshot() != nil })
	a.report(func() partStatus {
		if err := port.Err(); err != nil {
			status := partStatus{Name: "dns", Summary: "not served, because " + port.Address + " is not available; --dns-listen sets another address"}
			switch {
			case errors.Is(err, dnsport.ErrForeign):
				status.Summary = fmt.Sprintf("not served on %s, because %v", port.Address, err)
			case errors.Is(err, dnsport.ErrNotForwarded), errors.Is(err, dnsport.ErrOtherAnswers):
				status.addProblem(false, "%v", err)
			}
			return status
		}
		status := stored.status()
		status.Details = map[string]any{onlyPassingDetail: cfg.OnlyPassing, forwardsDetail: port.Forwards}
		if err := feed.FileError(); err != nil {
			status.Problems = append(status.Problems, strings.Split(err.Error(), "\n")...)
		}
		return status
	})
	var bound atomic.Value // the address, with its actual port
	port.Open = func() (func() error, error) {
		server, err := a.openDNS(ctx, cfg)
		if err != nil {
			return nil, err
		}
		bound.Store(server.Addr().String())
		return server.Close, nil
	}
	port.Log, port.Release = a.log, func() { a.sockets.Release("dns") }
	if err := port.Take(ctx); err != nil {
		return err
	}
	a.recordListenerWhile(p.flag("listen"), func() (string, bool) {
		address, _ := bound.Load().(string)
		return address, port.Err() == nil
	})
	// The store of sockets is not safe for concurrent use, so wait until the other parts have theirs.
	stop := port.Close
	a.serving = append(a.serving, func() { stop = port.Keep(ctx) })
	a.onStop(func() error { return stop() })
	return nil
}

func (a *agent) openDNS(ctx context.Context, cfg dnsserver.Config) (_ *dnsserver.Server, err error) {
	if !a.sockets.Keeps() {
		return dnsserver.Open(ctx, cfg)
	}
	// Check first, because the store would give up its other sockets to free a busy address.
	if err = a.checkDNS(cfg.Listen); err == nil {
		cfg.TCP, cfg.UDP, err = a.listenDNS(cfg.Listen)
	}
	if err != nil {
		a.sockets.Release("dns")
		return nil, fmt.Errorf("--dns-listen: %w", err)
	}
	return dnsserver.Open(ctx, cfg)
}

// listenDNS opens the TCP and UDP sockets for DNS. Under systemd they stay open across a restart.
func (a *agent) listenDNS(address string) (*net.TCPListener, *net.UDPConn, error) {
	family := ""
	if at, _ := netip.ParseAddrPort(address); at.Addr().Is4() {
		family = "4" // without this, 0.0.0.0 would also bind IPv6
	}
	tcp, err := a.sockets.Listen("dns", "tcp"+family, address, 0)
	if err != nil {
		return nil, nil, err
	}
	udp, err := a.sockets.ListenPacket("dns", "udp"+family, tcp.Addr().String())
	if err != nil {
		tcp.Close()
		return nil, nil, err
	}
	return tcp.(*net.TCPListener), udp.(*net.UDPConn), nil
}

// DNSCommand returns the `muster dns` command, which runs the agent with only DNS enabled.
func DNSCommand() *cobra.Command {
	p := &dnsPart{standalone: true}
	c := newConfig(new(followPart), p, new(metricsPart))
	var verbose bool
	cmd := &cobra.Command{
		Use:   "dns",
		Short: "Answer DNS queries for registered services",
		Long: `Answer DNS queries for registered services over UDP and TCP.

Names are <service>[.<namespace>].svc.<zone> (A, AAAA, SRV), _<port>._<proto>.<service>[.<namespace>].svc.<zone>
(SRV) and <instance>.<service>.<namespace>.svc.<zone> (A, AAAA, TXT). Answers contain only healthy instances. While the
cluster is unreachable, the last known state is served, marked stale, for up to --max-stale.

Queries outside the zone are refused, unless --forward is set and the client is in --networks.
docs/guides/dns.md lists all names and shows how to set up Unbound, BIND, dnsmasq, systemd-resolved and CoreDNS.`,
		Example: `  muster dns --endpoints 127.0.0.1:2379
  dig -p 8600 @127.0.0.1 web.svc.muster.internal SRV`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.useEndpointVariables(cmd.Context(), cmd.Flags())
			return runStandalone(cmd, c, verbose)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&c.access.Endpoints, "endpoints", []string{registrar.DefaultEndpoint}, "client addresses of the members")
	c.access.AddFlags(f)
	f.StringVar(&p.server.Listen, "listen", dnsport.Default, "address on which to serve DNS over UDP and TCP")
	f.StringVar(&c.zone, "zone", registry.DefaultZone, "DNS zone of the services")
	p.addFlags(f)
	for _, name := range []string{"follow", "pin", "max-stale", "metrics-listen"} {
		f.AddFlag(c.schema.flags.Lookup(name))
	}
	c.probe = catalog.ProbeHosts
	probeflag.Add(f, &c.probe)
	c.log.AddFlags(f)
	f.BoolVar(&verbose, "verbose", false, "log at debug level")
	help.Group(cmd, help.GettingStarted, "endpoints listen zone forward")
	help.Group(cmd, "Answers", "ttl negative-ttl only-passing alt-zone advertise networks rate-limit probe-suspects")
	help.Group(cmd, "Cache", "follow pin max-stale")
	help.Group(cmd, "Credentials", "cacert cert key user password-file")
	help.Group(cmd, "Logs and metrics", "metrics-listen verbose log-level log-* enable-log-rotation")
	return cmd
}
