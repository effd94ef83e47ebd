package member

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/process/dnsport"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk/cache"
)

const defaultZone = "muster.internal."

// dnsPart holds the settings of the member's DNS server.
type dnsPart struct {
	// These two are set by mount.
	index *lazyCatalog
	probe catalog.ProbeScope

	listen, zone, altZone string
	onlyPassing           bool
	marker                string // see dnsport.Port
	forward, networks     []string
	// required makes a conflict with another program's port fatal. With the default address it is
	// only a warning, so that several members can run on one machine.
	required bool
}

func (d *dnsPart) addFlags(fs *pflag.FlagSet) {
	fs.StringVar(&d.listen, "dns-listen", d.listen, "address on which to serve DNS over UDP and TCP (empty: disable DNS)")
	fs.StringVar(&d.zone, "dns-zone", d.zone, "DNS zone of the services")
	fs.StringVar(&d.altZone, "dns-alt-zone", "", "additional DNS zone of the services (Consul's alt_domain)")
	fs.BoolVar(&d.onlyPassing, "dns-only-passing", false, "leave instances in the warning state out of DNS answers")
	fs.Var(server.List(&d.forward, "addresses"), "dns-forward", "resolvers to which queries outside the zone are forwarded (default: refuse such queries)")
	fs.Var(server.List(&d.networks, "networks"), "dns-networks", "trusted networks, which may use --dns-forward and have no rate limit (default: loopback and private networks)")
}

func (d *dnsPart) validate() error {
	if _, _, err := net.SplitHostPort(d.listen); err != nil && d.listen != "" {
		return fmt.Errorf("--dns-listen: %q is not host:port, such as 127.0.0.1:8600", d.listen)
	}
	if d.listen == "" || d.zone == "." {
		return nil
	}
	_, err := d.config()
	return err
}

// check returns the error for which the DNS server would reject the settings.
func (d *dnsPart) check() error {
	if d.listen == "" || d.zone == "." {
		return nil
	}
	cfg, err := d.config()
	if err != nil {
		return err
	}
	return cfg.Validate()
}

// config returns the settings of the DNS server.
func (d *dnsPart) config() (cfg dnsserver.Config, err error) {
	cfg = dnsserver.Config{Listen: d.listen, Zone: d.zone, Source: d.index}
	cfg.AltZone, cfg.OnlyPassing = d.altZone, d.onlyPassing
	if cfg.Forward, err = dnsserver.ParseForward(d.forward); err != nil {
		return cfg, fmt.Errorf("--dns-forward: %w", err)
	}
	if cfg.Networks, err = dnsserver.ParseNetworks(d.networks); err != nil {
		return cfg, fmt.Errorf("--dns-networks: %w", err)
	}
	return cfg, nil
}

// queryCount returns the number of DNS queries that the member has answered.
func (d *dnsPart) queryCount() uint64 {
	if s := d.index.dns.Load(); s != nil {
		return s.Answered()
	}
	return 0
}

// mount makes the member answer DNS from its catalog.
func (d *dnsPart) mount(cfg *server.Config, index *lazyCatalog, probe catalog.ProbeScope) error {
	d.index, d.probe, d.marker = index, probe, filepath.Join(cfg.DataDir, datadir.ForeignDNS)
	cfg.Logged = append(cfg.Logged, "dns-listen", d.listen, "dns-zone", d.zone, "dns-forward", d.forward, "dns-networks", d.networks)
	if d.listen == "" {
		return nil
	}
	if d.zone == "." && !cfg.FoundsNow() {
		cfg.Logger.Warn("not starting the DNS server: the root zone is no longer supported as --dns-zone; use a zone such as muster.internal.")
		return nil
	}
	dns, err := d.config()
	if err != nil {
		return err
	}
	dns.Logger, dns.Registerer = cfg.Logger, cfg.Registry
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		return d.serve(ctx, local, dns)
	})
	return nil
}

// serve serves DNS until ctx is done. It binds the port before it waits for the catalog, so that a
// port conflict is reported immediately, but after it has loaded any provisional data.
func (d *dnsPart) serve(ctx context.Context, local server.InProcess, cfg dnsserver.Config) (err error) {
	client, err := openLocalClient(ctx, local, access.Part{Name: "dns", Reads: records.Prefix})
	if err != nil {
		return err
	}
	defer client.Close()

	source := &dnsSource{lazyCatalog: d.index}
	defer source.dropProvisional()
	if err := source.loadProvisional(ctx, local, d.probe); err != nil && ctx.Err() == nil {
		cfg.Logger.Warn("cannot answer DNS queries until this member has caught up", "error", err)
	}

	cfg.Source, cfg.Records = source, records.NewFollower()
	port := &dnsport.Port{
		Address: d.listen, Required: d.required, Marker: d.marker, Log: cfg.Logger,
		Member: true, Forwards: len(d.forward) > 0, Configured: d.zone != defaultZone,
		OnlyPassing: d.onlyPassing, AltZone: d.altZone != "",
		Open: func() (func() error, error) {
			s, err := dnsserver.Open(ctx, cfg)
			if err != nil {
				return nil, err
			}
			d.index.dns.Store(s)
			return s.Close, nil
		},
	}
	if err := port.Take(ctx); err != nil {
		return fmt.Errorf("cannot serve DNS on --dns-listen %s: %w", d.listen, err)
	}
	stop := port.Keep(ctx)
	defer func() { err = errors.Join(err, stop()) }()
	if d.index.WaitSynced(ctx) != nil {
		return nil // the member is stopping
	}
	pulse.Of(client.Conn()).SetOutage(d.index.outage)
	// The catalog already detects when the member is stale, so the feed of DNS records can use a
	// long ping interval.
	feed, err := cfg.Records.Follow(context.WithoutCancel(ctx), cache.Config{Client: client, Logger: cfg.Logger, PingInterval: time.Hour})
	if err != nil {
		return err
	}
	defer feed.Close()
	if awaitDNSData(ctx, d.index.Load(), cfg.Records) == nil {
		source.dropProvisional()
		local.Serving()
	}
	<-ctx.Done()
	return nil
}
