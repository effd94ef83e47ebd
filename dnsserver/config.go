package dnsserver

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/dnsserver/records"
)

// Source is where answers come from; *catalog.Catalog is one.
type Source interface {
	// Snapshot is the newest state, nil until the first sync.
	Snapshot() *catalog.Snapshot
	// Staleness is 0 while the store is in reach, else how long it hasn't been.
	Staleness() time.Duration
}

// Config is a server's configuration. Only Source is required.
type Config struct {
	// Listen is the address of UDP and TCP, "127.0.0.1:8600" if empty. Port 0 takes a
	// free one.
	Listen string
	// UDP and TCP, if both are set, are bound sockets to serve instead of Listen, such as those that a service manager keeps open
	// across restarts. Close closes them.
	UDP *net.UDPConn
	TCP *net.TCPListener
	// Records, if set, has the names that aren't services.
	Records *records.Follower
	// Zone is the zone answered for, "muster.internal." if empty.
	Zone string
	// Advertise is the addresses given for the name server ns.dns.<zone>. If empty it is
	// Listen's, unless that is the wildcard address, which nobody can ask.
	Advertise []netip.Addr
	// Source is the catalog.
	Source Source
	// RecordsStaleness, if set, returns the age of Records while they are not current, otherwise 0.
	// Without it they count as current whenever Source is.
	RecordsStaleness func() time.Duration
	// MaxStale is how long answers go on without the store; 0 means 24 h.
	MaxStale time.Duration
	// TTL and NegativeTTL in whole seconds and MaxAnswers, MaxSRV are the defaults of
	// package answer if 0.
	TTL, NegativeTTL   time.Duration
	MaxAnswers, MaxSRV int

	// Forward is other resolvers, asked about names outside Zone; nobody is if empty. Only
	// clients in Networks may have them asked.
	Forward []netip.AddrPort
	// Networks are the own ones; nil means loopback, link-local and private addresses, and 100.64.0.0/10. No
	// network that could be the world's is taken.
	Networks []netip.Prefix
	// RateLimit bounds the replies a second over UDP to each /24 or /56 outside Networks, but for clients that show a
	// cookie of this server's. 0 means 200, a negative number no limit.
	RateLimit int

	// Loops is the number of UDP sockets, each with a goroutine; 0 means GOMAXPROCS.
	Loops int
	// CacheBytes bounds each loop's packed answers; 0 means 32 MiB.
	CacheBytes int
	// TCPConns and TCPConnsPerIP bound open TCP connections, all and of one address; 0
	// means 1024 and 256. TCPIdle is how long one may take to send its next query or to
	// take in an answer; 0 means 10 s.
	TCPConns, TCPConnsPerIP int
	TCPIdle                 time.Duration

	// Logger may be nil, which discards. Registerer may be nil: no metrics.
	Logger     *slog.Logger
	Registerer prometheus.Registerer
	// Seed gives the loops' random numbers their seeds; nil means a cryptographic source.
	Seed func() uint64
}

// ErrConfig is wrapped by the errors of a Config that can't work.
var ErrConfig = errors.New("dnsserver: bad configuration")

func (cfg *Config) setDefaults() {
	if cfg.Listen == "" {
		cfg.Listen = "127.0.0.1:8600"
	}
	if cfg.MaxStale == 0 {
		cfg.MaxStale = 24 * time.Hour
	}
	if cfg.Networks == nil {
		cfg.Networks = ownNetworks
	}
	if cfg.RateLimit == 0 {
		cfg.RateLimit = 200
	}
	if cfg.Loops == 0 {
		cfg.Loops = runtime.GOMAXPROCS(0)
	}
	if cfg.CacheBytes == 0 {
		cfg.CacheBytes = 32 << 20
	}
	if cfg.TCPConns == 0 {
		cfg.TCPConns = 1024
	}
	if cfg.TCPConnsPerIP == 0 {
		cfg.TCPConnsPerIP = 256
	}
	if cfg.TCPIdle == 0 {
		cfg.TCPIdle = 10 * time.Second
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
}

// Validate names the first field that can't work, and the remedy.
func (cfg *Config) Validate() error {
	switch {
	case cfg.Source == nil:
		return fmt.Errorf("%w: Source is missing: give it a catalog", ErrConfig)
	case (cfg.UDP == nil) != (cfg.TCP == nil):
		return fmt.Errorf("%w: only one of UDP and TCP is set: set both, or use Listen", ErrConfig)
	case cfg.MaxStale < 0:
		return fmt.Errorf("%w: MaxStale is %v: use 0 for 24h, or a positive time", ErrConfig, cfg.MaxStale)
	case cfg.Loops < 0 || cfg.CacheBytes < 0 || cfg.TCPConns < 0 || cfg.TCPConnsPerIP < 0 || cfg.TCPIdle < 0:
		return fmt.Errorf("%w: Loops, CacheBytes, TCPConns, TCPConnsPerIP and TCPIdle can't be negative: use 0 for the default", ErrConfig)
	}
	for _, ttl := range []time.Duration{cfg.TTL, cfg.NegativeTTL} {
		if ttl < 0 || ttl%time.Second != 0 || ttl > (1<<31-1)*time.Second {
			return fmt.Errorf("%w: a TTL of %v: use whole seconds", ErrConfig, ttl)
		}
	}
	for _, n := range cfg.Networks {
		if err := checkNetwork(n); err != nil {
			return err
		}
	}
	for _, f := range cfg.Forward {
		if !f.IsValid() || f.Port() == 0 || f.Addr().Unmap().IsUnspecified() {
			return fmt.Errorf("%w: Forward has %v: use a resolver's address and port, such as 192.0.2.1:53", ErrConfig, f)
		}
	}
	if cfg.Listen != "" {
		if _, err := listenAddr(cfg.Listen); err != nil {
			return err
		}
	}
	_, err := cfg.zone(netip.AddrPort{})
	return err
}

// zone is the zone as served on addr.
func (cfg *Config) zone(addr netip.AddrPort) (*answer.Zone, error) {
	addrs := cfg.Advertise
	if len(addrs) == 0 && addr.IsValid() && !addr.Addr().IsUnspecified() {
		addrs = []netip.Addr{addr.Addr()}
	}
	z, err := answer.NewZone(answer.Config{
		Zone: cfg.Zone, Addrs: addrs,
		TTL: uint32(cfg.TTL / time.Second), NegativeTTL: uint32(cfg.NegativeTTL / time.Second),
		MaxAnswers: cfg.MaxAnswers, MaxSRV: cfg.MaxSRV,
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return z, nil
}

// listenAddr parses "ip:port" or ":port".
func listenAddr(s string) (netip.AddrPort, error) {
	full := s
	if len(s) > 0 && s[0] == ':' {
		full = "[::]" + s
	}
	addr, err := netip.ParseAddrPort(full)
	if err != nil {
		return addr, fmt.Errorf("%w: Listen is %q: use an IP address and a port, such as 127.0.0.1:8600 or [::]:53", ErrConfig, s)
	}
	return addr, nil
}

// ParseForward reads resolvers as they are given to a command: IP addresses, with port 53 if
// they have none.
func ParseForward(list []string) ([]netip.AddrPort, error) {
	var out []netip.AddrPort
	for _, s := range list {
		if ip, err := netip.ParseAddr(s); err == nil {
			out = append(out, netip.AddrPortFrom(ip, 53))
			continue
		}
		addr, err := netip.ParseAddrPort(s)
		if err != nil {
			return nil, fmt.Errorf("%w: %q isn't a resolver: use IP addresses such as 192.0.2.1 or 192.0.2.1:5353", ErrConfig, s)
		}
		out = append(out, addr)
	}
	return out, nil
}

// ParseNetworks reads Config.Networks likewise; of an empty list it makes nil.
func ParseNetworks(list []string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, s := range list {
		n, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, fmt.Errorf("%w: %q isn't a network: use one such as 10.0.0.0/8", ErrConfig, s)
		}
		if err := checkNetwork(n); err != nil {
			return nil, err
		}
		out = append(out, n.Masked())
	}
	return out, nil
}
