package agent

import (
	"context"
	"log/slog"
	"net"
	"slices"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk/cache"
)

// EmbedConfig configures an [Embedded] agent.
type EmbedConfig struct {
	// Args are flags of `muster agent`. The environment supplies no settings.
	Args []string
	// Services replaces the flag --service.
	Services []registrar.ServiceConfig
	Logger   *slog.Logger
	// Dial opens the connections to members.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// OnChange is called after each change of the catalog. It must not block.
	OnChange func(catalog.Change)
}

// An Embedded is an agent that shares its process with others, so that a benchmark can simulate
// thousands of hosts. To the cluster it looks like an agent that serves DNS, but it has no DNS
// listener and no Unix sockets.
type Embedded struct{ agent *agent }

// Embed starts an agent in this process. Only the wait for the first enrollment ends with ctx.
func Embed(ctx context.Context, cfg EmbedConfig) (*Embedded, error) {
	commandLine, flags := assignments{}, newConfig(allParts()...).schema.flags
	flags.VisitAll(func(f *pflag.Flag) { f.Value = recorded{f.Value, f.Name, commandLine} })
	if err := flags.Parse(cfg.Args); err != nil {
		return nil, err
	}
	c, err := loadSettings(commandLine, func(string) string { return "" })
	if err != nil {
		return nil, err
	}
	c.probe = catalog.ProbeNone // the addresses of simulated hosts belong to others
	c.dial, c.enroll.read = cfg.Dial, daemonid.TakeVariable(exchange.TokenVariable)
	if err := c.validate(); err != nil {
		return nil, err
	}
	c.parts = slices.DeleteFunc(c.parts, func(p part) bool {
		switch p.(type) {
		case *controlPart, *socketPart:
			return true
		}
		return false
	})
	for i, p := range c.parts {
		switch p := p.(type) {
		case *dnsPart:
			c.parts[i] = unservedDNSPart{cfg.OnChange}
		case *flagsPart:
			p.services = cfg.Services
		}
	}
	a, err := open(ctx, c, cfg.Logger)
	if err != nil {
		return nil, err
	}
	return &Embedded{a}, nil
}

// Catalog returns the catalog from which the agent would answer lookups.
func (e *Embedded) Catalog() *catalog.Catalog { return e.agent.cache.catalog.Load() }

// Registered reports whether all of the agent's services are stored in the cluster.
func (e *Embedded) Registered() bool { return e.agent.registrar.Status().Ready }

// SetServices replaces EmbedConfig.Services.
func (e *Embedded) SetServices(services []registrar.ServiceConfig) error {
	return e.agent.registrar.Set(flagsSource, services)
}

// Close stops the agent as SIGTERM would.
func (e *Embedded) Close() error { return e.agent.close() }

// unservedDNSPart follows what dnsPart follows, without serving it.
type unservedDNSPart struct{ onChange func(catalog.Change) }

func (unservedDNSPart) declare(*schema) {}

func (p unservedDNSPart) start(ctx context.Context, a *agent) error {
	a.onChange(p.onChange)
	if _, err := a.catalog(ctx); err != nil {
		return err
	}
	feed, err := records.NewFollower().Follow(ctx, cache.Config{Client: a.client, Logger: a.log, File: a.cfg.path("dns-records.copy"), MaxAge: a.cfg.maxStale})
	if err != nil {
		return err
	}
	a.onStop(func() error { feed.Close(); return nil })
	return nil
}
