package member

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/linkstate"
	recipeapi "github.com/musterhq/muster/recipes/httpapi"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// mountRegistry makes the member serve the registry over HTTP. It returns the catalog that it
// answers from, for DNS to do so, too.
func mountRegistry(cfg *server.Config, zone string) *lateIndex {
	cfg.SoughtKey = discovery.Prefix
	index := &lateIndex{since: time.Now(), synced: make(chan struct{})}
	log, metrics := cfg.Logger, cfg.Registry
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) (err error) {
		client, err := inProcess(ctx, local, access.Part{Name: "registry", Reads: linkstate.Reserved})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, client.Close()) }()
		links := newLinkMetrics(ctx, client, index)
		if err := metrics.Register(links); err != nil {
			return err
		}
		defer metrics.Unregister(links)
		api := httpapi.New(httpapi.Config{
			Source: index, Client: client, Naming: discovery.Naming{Zone: zone}, Logger: log,
			Permit: permit(local), Stand: local.Stand, Await: index.await, Owed: owed(local), Deaf: deaf(local), MaxStale: cache.DefaultMaxAge,
		})
		if err := api.Include(recipeapi.OpenAPI()); err != nil {
			return err
		}
		if err := api.Mount(local.Handle); err != nil {
			return err
		}
		return index.follow(ctx, local, catalog.Config{Client: client, Logger: log, OnChange: api.Changed})
	})
	return index
}

// suspects says which leases are kept when an unusual share of the registrations would expire at once: more than 15 in a
// hundred, 20 at least. That one host goes with all it runs is usual.
func suspects(keep time.Duration) node.SuspectConfig {
	return node.SuspectConfig{
		Below: discovery.Leased(), Mark: discovery.SuspectMark, Keep: keep,
		Breaker: lease.Breaker{Share: 0.15, Least: 20, Owners: 2},
	}
}

func owed(local server.InProcess) func(string) []httpapi.Debt {
	return func(prefix string) []httpapi.Debt {
		var debts []httpapi.Debt
		for _, d := range local.Owed(prefix) {
			debts = append(debts, d)
		}
		return debts
	}
}

// deaf finds the programs of commit 879c6ff, the first release: its DNS server and its SDK's catalog don't read what operators decide.
// Every 5 s they look whether the store lives, by a key that no later release asks for.
func deaf(local server.InProcess) func() []string {
	const memory = 12 * time.Second
	return func() (who []string) {
		for _, addr := range local.Seekers(time.Now().Add(-memory)) {
			who = append(who, addr+" (a program of commit 879c6ff, which doesn't know what operators decide: upgrade it)")
		}
		return who
	}
}

// permit asks the core whether a request's caller may read what he is to be told from memory.
func permit(local server.InProcess) func(context.Context, string) error {
	return func(ctx context.Context, prefix string) error {
		err := local.MayRead(ctx, prefix)
		switch {
		case errors.Is(err, access.ErrNobody):
			return sdk.ErrUnauthenticated
		case err != nil:
			return sdk.ErrPermissionDenied
		}
		return nil
	}
}

// lateIndex is a catalog that comes after the ports are bound.
type lateIndex struct {
	atomic.Pointer[catalog.Catalog]
	since  time.Time
	synced chan struct{}
	dns    atomic.Pointer[dnsserver.Server] // nil while DNS is not served
}

// follow keeps the catalog until ctx ends. It knows the services as soon as the member serves: asked
// earlier, the member would refuse for want of a leader, and the next try would come late.
func (i *lateIndex) follow(ctx context.Context, local server.InProcess, cfg catalog.Config) error {
	if local.WaitReady(ctx) != nil { // the member has ended, and tells itself why
		<-ctx.Done()
		return nil
	}
	services, err := catalog.Open(ctx, cfg)
	if err != nil {
		return err
	}
	services.FollowLinks()
	i.Store(services)
	if _, err := services.WaitSynced(ctx); err == nil {
		close(i.synced)
		local.Serving()
	}
	<-ctx.Done()
	return services.Close()
}

// WaitSynced returns once the services are known.
func (i *lateIndex) WaitSynced(ctx context.Context) error {
	select {
	case <-i.synced:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (i *lateIndex) Snapshot() *catalog.Snapshot {
	if c := i.Load(); c != nil {
		return c.Snapshot()
	}
	return nil
}

func (i *lateIndex) Staleness() time.Duration {
	if c := i.Load(); c != nil {
		return c.Staleness()
	}
	return time.Since(i.since)
}

// await returns once the services are known as of a revision.
func (i *lateIndex) await(ctx context.Context, rev int64) error {
	if err := i.WaitSynced(ctx); err != nil {
		return err
	}
	return i.Load().Await(ctx, rev)
}
