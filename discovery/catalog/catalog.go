package catalog

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// Config tells Open where the registry is. Client or Source is needed; everything else has a default.
type Config struct {
	// Client reads the store. It is not closed by the catalog.
	Client *sdk.Client
	// Source replaces Client: a test's script, or another way to the keys under /muster/v1/. It is a cache.Source or a
	// [Source]; Open refuses what can't be watched as either.
	Source interface {
		List(ctx context.Context, fn func(sdk.KV)) (int64, error)
		Revision(ctx context.Context) (int64, error)
	}
	Logger *slog.Logger
	// OnChange is called after each published snapshot, in order and one call at a time. It must not block, call
	// Close, or change anything it is given.
	OnChange func(Change)
	// PingInterval is how often the store is asked for a sign of life.
	PingInterval time.Duration
	// MinBackoff and MaxBackoff bound the jittered wait after a failed listing.
	MinBackoff, MaxBackoff time.Duration
	// File, if set, keeps the registry on disk. A catalog that is opened again begins with it, so that services are found while the store
	// is out of reach; Staleness says how old that is, and the first listing replaces it. OnChange is told of it before Open returns.
	File string
	// MaxAge is how old the file may be to begin with, and how old a copy of another data centre may be; a day if 0.
	MaxAge time.Duration
}

// Change tells what a published snapshot changed.
type Change struct {
	// Old is nil for the first snapshot.
	Old, New *Snapshot
	// Services are the changed, added and removed ones, each once, in no particular order.
	Services []ServiceName
	// Resync tells that New comes from a full listing. Services is exact all the same.
	Resync bool
	// Far are the services that changed in a linked data centre, or whose data centre changed its state. See [Catalog.FollowLinks].
	Far []ServiceName
}

// Stats counts since Open.
type Stats struct {
	// Undecodable counts values that were left out because they couldn't be read.
	Undecodable uint64
	// Resyncs counts full listings published, the first one included.
	Resyncs uint64
	// Events counts watch events of keys the catalog reads, Publishes the snapshots made of them.
	Events, Publishes uint64
}

// Catalog follows the registry. See the package comment.
type Catalog struct {
	cfg     Config
	logger  *slog.Logger
	feed    *cache.Feed
	snap    atomic.Pointer[Snapshot]
	updates chan struct{}
	synced  chan struct{} // closed at the first snapshot
	next    atomic.Pointer[chan struct{}]

	publishing sync.Mutex    // orders the snapshots of the registry's feed and of the links' feed
	named      chan struct{} // signalled when the cluster has a data centre's name
	linksOnce  sync.Once
	stopLinks  func()                     // set under linksOnce
	linksFeed  atomic.Pointer[cache.Feed] // nil until the links are followed

	retaining     chan struct{} // signalled when the retained instances may have changed
	stopRetention func()
	retainErr     atomic.Pointer[error] // why their file is not up to date

	undecodable, resyncs, events, publishes atomic.Uint64
}

// ErrNoSource is returned by Open without a Client or Source.
var ErrNoSource = errors.New("catalog: no store; set Config.Client")

// Open starts following. It doesn't wait for the store: Snapshot is nil until the first sync, unless Config.File has one. ctx bounds nothing after
// Open has returned; Close ends the catalog.
func Open(ctx context.Context, cfg Config) (*Catalog, error) {
	if cfg.Source == nil && cfg.Client == nil {
		return nil, ErrNoSource
	}
	c := newCatalog(cfg)
	source, err := watchable(cfg.Source)
	if err != nil {
		return nil, err
	}
	next := make(chan struct{})
	c.next.Store(&next)
	c.feed, err = cache.Follow(ctx, cache.Config{
		Client: cfg.Client, Prefix: discovery.Prefix, Source: source, Logger: c.logger,
		PingInterval: cfg.PingInterval, MinBackoff: cfg.MinBackoff, MaxBackoff: cfg.MaxBackoff, File: cfg.File, MaxAge: cfg.MaxAge,
	}, newMirror(c))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var retention sync.WaitGroup
	retention.Go(func() { c.runRetention(ctx) })
	c.stopRetention = func() { cancel(); retention.Wait() }
	return c, nil
}

func newCatalog(cfg Config) *Catalog {
	c := &Catalog{cfg: cfg, logger: cfg.Logger, updates: make(chan struct{}, 1), synced: make(chan struct{}), named: make(chan struct{}, 1)}
	c.retaining = make(chan struct{}, 1)
	if c.logger == nil {
		c.logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Close stops the catalog and waits for its goroutines. The last snapshot stays readable. It may be called again.
func (c *Catalog) Close() error {
	c.feed.Close()
	c.stopRetention()
	c.linksOnce.Do(func() { c.stopLinks = func() {} })
	c.stopLinks()
	return nil
}

// Snapshot returns the newest snapshot, nil until there is one.
func (c *Catalog) Snapshot() *Snapshot { return c.snap.Load() }

// Updates receives a value after snapshots were published, one for all since the last receive. It is meant for one
// receiver and is never closed.
func (c *Catalog) Updates() <-chan struct{} { return c.updates }

// WaitSynced returns the first snapshot, or ctx's error.
func (c *Catalog) WaitSynced(ctx context.Context) (*Snapshot, error) {
	select {
	case <-c.synced:
		return c.snap.Load(), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Staleness returns 0 while the snapshot is known to be current, and otherwise how long ago it last
// was: see [cache.Feed.Staleness]. It does not cover retained services: see [ServiceView].
func (c *Catalog) Staleness() time.Duration { return c.feed.Staleness() }

// Err returns the error that keeps the snapshot from being current, or nil if none is known.
func (c *Catalog) Err() error { return c.feed.Err() }

// FileError reports the catalog's files that were found damaged or cannot be written, one on each
// line and with a remedy. It returns nil if there are none.
func (c *Catalog) FileError() error {
	errs := []error{c.feed.FileError()}
	if links := c.linksFeed.Load(); links != nil {
		errs = append(errs, links.FileError())
	}
	if err := c.retainErr.Load(); err != nil {
		errs = append(errs, *err)
	}
	return errors.Join(errs...)
}

// Stats returns the counters.
func (c *Catalog) Stats() Stats {
	return Stats{
		Undecodable: c.undecodable.Load(), Resyncs: c.resyncs.Load(),
		Events: c.events.Load(), Publishes: c.publishes.Load(),
	}
}

// decodeError counts and, once for each key, logs a value left out.
func (m *mirror) decodeError(key string, err error) {
	m.c.undecodable.Add(1)
	m.b.snap.undecodable.set(m.b.e, key, struct{}{})
	if len(m.logged) >= maxLogged || m.logged[key] {
		return
	}
	m.logged[key] = true
	m.c.logger.Warn("registry value left out", "key", key, "error", err)
}

// maxLogged bounds the memory of what was logged.
const maxLogged = 1024
