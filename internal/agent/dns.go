package agent

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk/cache"
)

// hostCacheBytes bounds the packed answers of an agent, which serves one host.
const hostCacheBytes = 4 << 20

// dnsPart answers DNS from the copy.
type dnsPart struct {
	alone                        bool // in `muster dns`: always on, sized for many hosts, and its flags have no prefix
	server                       dnsserver.Config
	advertise, forward, networks []string
}

func (p *dnsPart) flag(name string) string {
	if p.alone {
		return name
	}
	return "dns-" + name
}

func (p *dnsPart) declare(s *schema) {
	s.flags.StringVar(&p.server.Listen, "dns-listen", "", "answer DNS on this address, over UDP and TCP, such as 127.0.0.1:8600")
	p.addFlags(s.flags)
}

func (p *dnsPart) addFlags(f *pflag.FlagSet) {
	f.StringSliceVar(&p.advertise, p.flag("advertise"), nil, "addresses of this server for ns.dns.<zone>; the listening address if empty")
	f.DurationVar(&p.server.TTL, p.flag("ttl"), 5*time.Second, "TTL of answers whose service states none")
	f.DurationVar(&p.server.NegativeTTL, p.flag("negative-ttl"), 5*time.Second, "how long resolvers may remember that a name isn't there")
	f.StringSliceVar(&p.forward, p.flag("forward"), nil, "resolvers to ask about names outside the zone, as addresses with or without port; none if empty")
	f.StringSliceVar(&p.networks, p.flag("networks"), nil, "your own networks, such as 10.0.0.0/8: they may use forwarding and have no rate limit; loopback and private ones if empty")
	f.IntVar(&p.server.RateLimit, p.flag("rate-limit"), 200, "replies a second over UDP to a /24 or /56 outside your own networks; 0 for no limit")
}

func (p *dnsPart) validate(*settings) (err error) {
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
	return nil
}

func (p *dnsPart) start(ctx context.Context, a *agent) error {
	cfg := p.server
	if !p.alone {
		if cfg.Listen == "" {
			return nil
		}
		cfg.Loops, cfg.CacheBytes = 1, hostCacheBytes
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
	if err := cfg.Validate(); err != nil {
		return err
	}
	cfg.Records = records.NewFollower()
	feed, err := cfg.Records.Follow(ctx, cache.Config{Client: a.client, Logger: a.log, File: a.cfg.path("dns-records.copy"), MaxAge: a.cfg.maxStale})
	if err != nil {
		return err
	}
	a.onStop(func() error { feed.Close(); return nil })
	stored := storedRecords{cfg.Records, feed.Staleness, services.Staleness, a.cfg.maxStale}
	cfg.RecordsStaleness = stored.age
	a.report(func() partStatus {
		status := stored.status()
		if err := feed.FileError(); err != nil {
			status.Problems = append(status.Problems, strings.Split(err.Error(), "\n")...)
		}
		return status
	})
	if a.sockets.Keeps() {
		if cfg.TCP, cfg.UDP, err = a.listenDNS(cfg.Listen); err != nil {
			return fmt.Errorf("--dns-listen: %w", err)
		}
	}
	server, err := dnsserver.Open(ctx, cfg)
	if err != nil {
		return err
	}
	a.onStop(server.Close)
	a.listening(p.flag("listen"), server.Addr().String())
	return nil
}

// listenDNS opens sockets that outlive the process.
func (a *agent) listenDNS(address string) (*net.TCPListener, *net.UDPConn, error) {
	family := ""
	if at, _ := netip.ParseAddrPort(address); at.Addr().Is4() {
		family = "4" // or 0.0.0.0 would take IPv6 too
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

// DNSCommand is `muster dns`: the agent with only DNS on.
func DNSCommand() *cobra.Command {
	p := &dnsPart{alone: true}
	c := newConfig(p, new(metricsPart))
	var verbose bool
	cmd := &cobra.Command{
		Use:   "dns",
		Short: "Answer DNS questions about registered services",
		Long: `Answer DNS questions about registered services over UDP and TCP.

Names are <service>[.<namespace>].svc.<zone> (A, AAAA, SRV), _<port>._<proto>.<service>[.<namespace>].svc.<zone>
(SRV) and <instance>.<service>.<namespace>.svc.<zone> (A, AAAA, TXT). Only healthy instances are answered. While the
store is out of reach the last known state is answered, marked stale, for --max-stale.

Names outside the zone are refused, or with --forward asked of other resolvers, for clients in --networks alone.
docs/guides/dns.md lists all names there are, and how Unbound, BIND, dnsmasq, systemd-resolved and CoreDNS ask here.`,
		Example: `  muster dns --endpoints 127.0.0.1:2379
  dig -p 8600 @127.0.0.1 web.svc.muster.internal SRV`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runAlone(cmd, c, verbose)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&c.access.Endpoints, "endpoints", []string{registrar.DefaultEndpoint}, "the store's members")
	c.access.AddFlags(f)
	f.StringVar(&p.server.Listen, "listen", "127.0.0.1:8600", "address for UDP and TCP")
	f.StringVar(&c.zone, "zone", discovery.DefaultZone, "zone to answer for")
	p.addFlags(f)
	f.AddFlag(c.schema.flags.Lookup("max-stale"))
	f.AddFlag(c.schema.flags.Lookup("metrics-listen"))
	c.log.AddFlags(f)
	f.BoolVar(&verbose, "verbose", false, "log more")
	return cmd
}
