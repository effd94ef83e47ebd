package member

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/cmd/internal/member/rendezvous"
	"github.com/musterhq/muster/cmd/internal/support/probeflag"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/process/dnsport"
	"github.com/musterhq/muster/internal/registry/sweep"
)

// Parts holds the settings of the extensions that a member serves in addition to the core.
type Parts struct {
	// Rendezvous must meet the other members before the member opens.
	Rendezvous rendezvous.Settings

	suspectTime time.Duration
	probe       catalog.ProbeScope
	dns         dnsPart
	console     consolePart
}

// DefaultParts returns the default settings.
func DefaultParts() Parts {
	return Parts{
		Rendezvous:  rendezvous.Settings{Port: rendezvous.DefaultPort},
		suspectTime: 10 * time.Minute,
		probe:       catalog.ProbeHosts,
		dns:         dnsPart{listen: dnsport.Default, zone: defaultZone},
		console:     consolePart{mode: console.Auto},
	}
}

// AddFlags defines the parts' flags on fs. Pass the flag set of core/server, so that each flag can
// also be set by an environment variable or in the configuration file.
func (p *Parts) AddFlags(fs *pflag.FlagSet) {
	p.Rendezvous.AddFlags(fs)
	p.console.addFlags(fs)
	p.dns.addFlags(fs)
	fs.DurationVar(&p.suspectTime, "suspect-time", p.suspectTime,
		"how long expired instances may still get traffic if many expire at once, "+
			"or if they are the last ones of a service whose agents are silent (0: never)")
	probeflag.Add(fs, &p.probe)
}

// RequireDNS makes a failure to bind the DNS port fatal. By default it is only a warning.
func (p *Parts) RequireDNS() { p.dns.required = true }

// Validate checks the settings without opening anything.
func (p *Parts) Validate() error {
	return p.dns.validate()
}

// CheckDNS returns the error for which the DNS server would reject valid settings.
func (p *Parts) CheckDNS() error { return p.dns.check() }

// Mount adds the parts to cfg, whose Logger and Registry must be set.
func (p *Parts) Mount(cfg *server.Config) error {
	p.suspectTime = min(p.suspectTime, 100*365*24*time.Hour) // its end must fit in Unix nanoseconds
	if p.suspectTime > 0 {
		cfg.Suspects = suspectConfig(p.suspectTime)
	}
	mountRecipes(cfg)
	presence := mountPresence(cfg)
	index := mountRegistry(cfg, p.dns.zone, p.probe, presence)
	mountInspect(cfg, index)
	sweep.Mount(cfg, func(ctx context.Context, rev int64) (*catalog.Snapshot, error) {
		err := index.await(ctx, rev)
		return index.Snapshot(), err
	}, presence.tracker, p.suspectTime)
	mountSessions(cfg, index)
	return errors.Join(p.console.mount(cfg), p.dns.mount(cfg, index, p.probe))
}

// DNSAnswers returns the number of DNS queries answered so far. Call it only after Mount.
func (p *Parts) DNSAnswers() uint64 { return p.dns.queryCount() }

// Announce logs the console's URL, given the member's HTTP listeners.
func (p *Parts) Announce(log *slog.Logger, listeners []string) { p.console.announce(log, listeners) }

// ConsoleURL returns the console's URL, given the member's HTTP listeners, or "" if it has none.
func (p *Parts) ConsoleURL(listeners []string) string { return p.console.url(listeners) }

// DNSAddress returns the address at which the member has started to serve DNS, or "".
func (p *Parts) DNSAddress() string {
	if s := p.dns.index.dns.Load(); s != nil {
		return s.Addr().String()
	}
	return ""
}
