package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// Config configures a Catalog. Either Client or Source is required.
type Config struct {
	// Client reads the store. It is not closed by the catalog.
	Client *sdk.Client
	// Source replaces Client as the source of the keys under /muster/v1/, for example in tests.
	Source cache.Source
	Logger *slog.Logger
	// OnChange is called after each published snapshot, in order and one call at a time. It must
	// not block, call Close, or modify its argument.
	OnChange func(Change)
	// PingInterval is how often the catalog checks that the store is reachable.
	PingInterval time.Duration
	// MinBackoff and MaxBackoff bound the jittered wait after a failed listing.
	MinBackoff, MaxBackoff time.Duration
	// File, if set, is the path of an on-disk cache of the registry. Open loads the file, so that
	// services can be found while the store is unreachable, and calls OnChange with the loaded
	// snapshot before returning. Staleness reports that snapshot's age until the first listing of
	// the store replaces it.
	File string
	// MaxAge is the age after which File, or the replica of another data centre, is no longer used.
	// The default is 24 hours.
	MaxAge time.Duration
	// NoStaleStart makes a catalog without a File wait for a quorum. By default, it starts with stale
	// data during an outage, as a [cache.Cache] does. That needs permission for the whole registry.
	NoStaleStart bool
	// Follow says how much of the registry the catalog keeps. [FollowUsed] needs Client, and makes
	// snapshots partial: see [Snapshot.Knows] and [Catalog.Require].
	Follow Scope
	// AcceptPartial lets a catalog under [FollowAll] start from the file of an earlier run under
	// FollowUsed, if that file is the more recent one. Snapshots are then partial until the registry
	// has been read, so every consumer must call [Snapshot.Knows].
	AcceptPartial bool
	// LeaseTTL, if set, is the usual TTL of the hosts' leases. After an outage, the catalog then
	// gives hosts that much time to return before it treats them as suspect.
	LeaseTTL time.Duration
	// Probe lets the catalog connect to suspect instances, so that [Snapshot.Lookup] can tell dead
	// hosts from dead agents. See the package documentation.
	Probe ProbeScope
}

// Stats holds counters since Open.
type Stats struct {
	// Undecodable counts values that were skipped because they could not be decoded.
	Undecodable uint64
	// Resyncs counts the snapshots that were built from a full listing of the store, including the
	// first snapshot.
	Resyncs uint64
	// Events counts the watch events for keys that are relevant to the catalog. Publishes counts
	// published snapshots.
	Events, Publishes uint64
}

// A Catalog keeps an up-to-date in-memory copy of the registry.
type Catalog struct {
	cfg     Config
	logger  *slog.Logger
	feed    *cache.Feed
	snap    atomic.Pointer[Snapshot]
	updates chan struct{}
	synced  chan struct{} // closed when the first snapshot is published
	next    atomic.Pointer[chan struct{}]

	publishing sync.Mutex    // serializes publication by the registry and links feeds
	named      chan struct{} // signalled when the cluster has a data centre name
	linksOnce  sync.Once
	stopLinks  func()                     // set inside linksOnce.Do
	linksFeed  atomic.Pointer[cache.Feed] // nil until the links are followed
	linksRev   int64                      // the revision of the links; guarded by publishing

	retaining     chan struct{} // signalled when the retained instances may have changed
	stopRetention func()
	retained      *retainedFile // nil unless the catalog has a feed

	grace       gracePeriod // guarded by publishing
	stopOutages func()      // nil unless the catalog grants grace periods

	observed []Observation // guarded by publishing

	prober     *prober // nil unless the catalog probes
	stopProbes func()

	// follower is set under FollowUsed, and then takes the place of the feeds and of retention.
	follower *follower
	// relay is set if the catalog is a follower's whole copy. It is called with every snapshot.
	relay func(Change)
	// served is set with relay. It returns the snapshot that the follower serves.
	served func() *Snapshot

	undecodable, resyncs, events, publishes atomic.Uint64
}

// ErrNoSource is returned by Open without a Client or Source.
var ErrNoSource = errors.New("catalog: no store; set Config.Client")

// Open returns a Catalog that watches the registry until Close. It does not wait for the store:
// Snapshot returns nil until the first sync, unless Config.File could be loaded. ctx has no effect
// after Open returns.
func Open(ctx context.Context, cfg Config) (*Catalog, error) {
	if cfg.Source == nil && cfg.Client == nil {
		return nil, ErrNoSource
	}
	c := newCatalog(cfg)
	if cfg.Probe != ProbeNone {
		c.prober = newProber(c, (&probeDialer{client: cfg.Client}).dial)
	}
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case cfg.Follow != FollowAll && cfg.Follow != FollowUsed:
		return nil, fmt.Errorf("catalog: Config.Follow is %v: use FollowAll or FollowUsed", cfg.Follow)
	case cfg.Follow == FollowUsed && cfg.Source != nil:
		return nil, errors.New("catalog: FollowUsed cannot read from Config.Source: set only Config.Client")
	case cfg.Follow == FollowUsed, cfg.AcceptPartial && cfg.Source == nil && cfg.File != "" && modifiedAfter(cfg.File+cachefile.TopicsSuffix, cfg.File):
		c.openFollower(ctx)
	default:
		if err := c.openFeed(ctx, time.Now()); err != nil {
			return nil, err
		}
	}
	if c.prober != nil {
		c.stopProbes = c.prober.start(ctx)
	}
	if cfg.LeaseTTL > 0 {
		c.stopOutages = c.watchOutages(ctx, cfg.LeaseTTL)
	}
	return c, nil
}

// openFeed starts c under FollowAll. Its caller has been waiting for data since began.
func (c *Catalog) openFeed(ctx context.Context, began time.Time) (err error) {
	cfg := c.cfg
	c.retained = newRetainedFile(cfg.File, c.logger)
	settings := cache.Config{
		Client: cfg.Client, Prefix: registry.Prefix, Source: cfg.Source,
		Logger: c.logger, NoStaleStart: cfg.NoStaleStart,
		PingInterval: cfg.PingInterval, MinBackoff: cfg.MinBackoff, MaxBackoff: cfg.MaxBackoff, File: cfg.File, MaxAge: cfg.MaxAge,
	}
	c.feed, err = cache.FollowSince(ctx, settings, newMirror(c), began)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var retention sync.WaitGroup
	retention.Go(func() { c.runRetention(ctx) })
	c.stopRetention = func() { cancel(); retention.Wait() }
	return nil
}

func newCatalog(cfg Config) *Catalog {
	c := &Catalog{
		cfg: cfg, logger: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)), synced: make(chan struct{}),
		updates: make(chan struct{}, 1), named: make(chan struct{}, 1), retaining: make(chan struct{}, 1),
	}
	c.next.Store(new(make(chan struct{})))
	return c
}

// Close stops the catalog and waits for its goroutines. The last snapshot stays readable. Close may
// be called more than once.
func (c *Catalog) Close() error {
	if c.stopProbes != nil {
		c.stopProbes()
	}
	if c.stopOutages != nil {
		c.stopOutages()
	}
	if c.follower != nil {
		c.follower.close()
		return nil
	}
	c.feed.Close()
	c.stopRetention()
	c.linksOnce.Do(func() { c.stopLinks = func() {} })
	c.stopLinks()
	return nil
}

// Snapshot returns the latest snapshot, or nil if there is none yet.
func (c *Catalog) Snapshot() *Snapshot { return c.snap.Load() }

// Updates returns a channel that receives a value after one or more snapshots are published. It
// supports one receiver and is never closed.
func (c *Catalog) Updates() <-chan struct{} { return c.updates }

// WaitSynced blocks until a snapshot is available or ctx is done.
func (c *Catalog) WaitSynced(ctx context.Context) (*Snapshot, error) {
	select {
	case <-c.synced:
		return c.snap.Load(), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Staleness returns 0 while the snapshot is known to be current. Otherwise it returns the time
// since the snapshot was last current; see [cache.Feed.Staleness]. It does not cover instances
// retained after a restore; see [ServiceView].
func (c *Catalog) Staleness() time.Duration {
	if c.follower == nil {
		return c.feed.Staleness()
	}
	s := c.Snapshot()
	if whole := c.follower.source(s); whole != nil {
		return whole.Staleness()
	}
	return c.follower.staleness(s)
}

// Err returns the error that keeps the snapshot from being current, or nil if none is known.
func (c *Catalog) Err() error {
	if c.follower == nil {
		return c.feed.Err()
	}
	s := c.Snapshot()
	if whole := c.follower.source(s); whole != nil && (s != nil || !c.follower.startsStale()) {
		return whole.Err()
	}
	if err := c.follower.streamErr(); err != nil || c.follower.staleness(s) == 0 {
		return err
	}
	return c.follower.wholeErr()
}

// FileError returns an error for the cache files that were found damaged or cannot be written, or
// nil if there are none. The error has one line per file, with a remedy.
func (c *Catalog) FileError() error {
	if c.follower != nil {
		return c.follower.fileError()
	}
	errs := []error{c.feed.FileError()}
	if links := c.linksFeed.Load(); links != nil {
		errs = append(errs, links.FileError())
	}
	return errors.Join(append(errs, c.retained.problem())...)
}

// Stats returns the counters.
func (c *Catalog) Stats() Stats {
	return Stats{
		Undecodable: c.undecodable.Load(), Resyncs: c.resyncs.Load(),
		Events: c.events.Load(), Publishes: c.publishes.Load(),
	}
}

// decodeError counts an undecodable value and logs it once per key.
func (m *mirror) decodeError(key string, err error) {
	m.c.undecodable.Add(1)
	m.b.snap.undecodable.set(m.b.e, key, struct{}{})
	if len(m.logged) >= maxLogged || m.logged[key] {
		return
	}
	m.logged[key] = true
	m.c.logger.Warn("skipping undecodable registry value", "key", key, "error", err)
}

// maxLogged limits the number of keys that decodeError remembers and logs.
const maxLogged = 1024
