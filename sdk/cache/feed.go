package cache

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/sdk"
)

// The defaults of Config.
const (
	DefaultPingInterval = 5 * time.Second
	DefaultMinBackoff   = 100 * time.Millisecond
	DefaultMaxBackoff   = 10 * time.Second
	DefaultMaxAge       = 24 * time.Hour
)

// Config says what to keep. Client or Source is needed; everything else has a default.
type Config struct {
	// Client reads the store. It is not closed by the copy.
	Client *sdk.Client
	// Prefix is what the keys begin with; all keys if empty.
	Prefix string
	// Source replaces Client and Prefix: a test's script, or another way to the store.
	Source Source
	Logger *slog.Logger
	// PingInterval is how often the store is asked for a sign of life.
	PingInterval time.Duration
	// MinBackoff and MaxBackoff bound the jittered wait after a failed listing.
	MinBackoff, MaxBackoff time.Duration
	// File, if set, keeps the copy on disk, for its owner's eyes alone: who opens it again begins with that, and Staleness says how
	// old it is, until the store has been listed. A file that is damaged or of something else is left aside. Its folder must exist, and
	// no two copies may share a file.
	File string
	// MaxAge is how old the copy on disk may be to begin with.
	MaxAge time.Duration
}

// ErrNoSource is returned without a Client or Source.
var ErrNoSource = errors.New("cache: no store; set Config.Client")

func (cfg Config) withDefaults() (Config, error) {
	if cfg.Source == nil {
		if cfg.Client == nil {
			return cfg, ErrNoSource
		}
		cfg.Source = clientSource{client: cfg.Client, prefix: cfg.Prefix}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.PingInterval <= 0 {
		cfg.PingInterval = DefaultPingInterval
	}
	if cfg.MinBackoff <= 0 {
		cfg.MinBackoff = DefaultMinBackoff
	}
	if cfg.MaxBackoff < cfg.MinBackoff {
		cfg.MaxBackoff = max(DefaultMaxBackoff, cfg.MinBackoff)
	}
	if cfg.MaxAge <= 0 {
		cfg.MaxAge = DefaultMaxAge
	}
	return cfg, nil
}

// Mirror is what a feed keeps up to date. Its methods are called by one goroutine.
type Mirror interface {
	// Begin starts a change: of what there is or, if anew, of nothing, because everything is about to be listed. What was
	// begun and not committed is void.
	Begin(anew bool)
	Apply(ev sdk.Event)
	// Commit makes what was applied since Begin the state at revision rev. It must not block.
	Commit(rev int64)
}

// Rememberer is what a Mirror may be besides, to tell what the store said earlier from what it says.
type Rememberer interface {
	// Remember takes the place of Commit for what Config.File had: it was so at that time. It is called before Follow returns. The first
	// listing replaces it, and may be of another history in which the same revisions mean something else.
	Remember(rev int64, at time.Time)
}

// HistoryObserver is a Mirror that needs to know which history its revisions belong to.
type HistoryObserver interface {
	// ObserveHistory is called before the Commit of each listing and before Remember. id is the
	// history's ID, or "" if it is unknown. replaced reports that the previous state came from
	// another history or cluster, so that its revisions mean nothing now.
	ObserveHistory(id string, replaced bool)
}

// Optional is a Mirror that can do without its prefix.
type Optional interface {
	// Refused says that the user may not read the prefix. The feed logs that once, and goes on trying.
	Refused()
}

// Feed keeps a Mirror up to date until Close.
type Feed struct {
	cfg    Config
	mirror Mirror
	kept   *kept // nil without a file

	binding  *binding.Binding // the client's; with Config.Source, one that never changes
	observer HistoryObserver  // nil if the mirror is none
	keys     *Cache           // the mirror or the file's keys; nil if neither is a Cache
	identity binding.Identity // of the mirror's state; used by the goroutine that feeds it

	cancel context.CancelFunc
	wg     sync.WaitGroup
	resync chan struct{} // the pinger's wish for a full listing
	ask    chan struct{} // the wish to know how far the watch is

	mu struct { // the feed and the pinger write, Staleness reads
		sync.Mutex
		freshness
	}
}

// Follow starts feeding m. It doesn't wait for the store. ctx bounds nothing after it has returned; Close ends the feed.
func Follow(ctx context.Context, cfg Config, m Mirror) (*Feed, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	f := &Feed{cfg: cfg, mirror: m, resync: make(chan struct{}, 1), ask: make(chan struct{}, 1)}
	f.binding = binding.New(binding.Config{})
	if s, ok := cfg.Source.(clientSource); ok {
		f.binding = binding.Of(s.client.Conn())
	}
	f.observer, _ = m.(HistoryObserver)
	if own, ok := m.(mirror); ok {
		f.keys = own.Cache
	}
	f.mu.pingOK = true
	f.mu.heard = time.Now()
	if cfg.File != "" {
		f.mirror = f.keep(m)
	}
	ctx, f.cancel = context.WithCancel(context.WithoutCancel(ctx))
	f.wg.Go(func() { f.run(ctx, m) })
	f.wg.Go(func() { f.ping(ctx) })
	if f.kept != nil {
		f.wg.Go(func() { f.save(ctx) })
	}
	return f, nil
}

// Close stops the feed and waits for its goroutines. It may be called again.
func (f *Feed) Close() {
	f.cancel()
	f.wg.Wait()
	if f.kept != nil {
		f.kept.save(true)
	}
}

// save keeps the file up to date until ctx ends.
func (f *Feed) save(ctx context.Context) {
	tick := time.NewTicker(saveEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			f.kept.save(false)
		}
	}
}

// FileError returns why [Config.File] cannot be written, or that it was found damaged, with a
// remedy. It returns nil if there is no such problem.
func (f *Feed) FileError() error {
	if f.kept == nil {
		return nil
	}
	return f.kept.problem()
}

// Ask has the mirror told how far the store is, though nothing may have changed under the prefix.
func (f *Feed) Ask() { wish(f.ask) }

func wish(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default: // it is wished for already
	}
}

func (f *Feed) commit(rev int64) {
	f.mu.Lock()
	f.mu.advance(rev)
	f.mu.Unlock()
	f.mirror.Commit(rev)
}

// identify tells the mirror which history the listing in progress belongs to.
func (f *Feed) identify(id binding.Identity) {
	if f.observer != nil {
		f.observer.ObserveHistory(id.History.String(), id.Conflicts(f.identity))
	}
	if f.identity = id; f.keys != nil {
		f.keys.identity = id
	}
}

// replaced reports whether the client has left the history id.
func (f *Feed) replaced(id binding.Identity) bool { return f.binding.Current().Conflicts(id) }

// run lists and watches until ctx ends.
func (f *Feed) run(ctx context.Context, m Mirror) {
	optional, _ := m.(Optional)
	refused := false
	log := f.cfg.Logger
	backoff := retry.Jittered(f.cfg.MinBackoff, f.cfg.MaxBackoff)
	for ctx.Err() == nil {
		epoch, err := f.list(ctx)
		if err == nil {
			refused = false
			started := time.Now()
			err = f.follow(ctx, epoch)
			if time.Since(started) > f.cfg.MaxBackoff {
				backoff.Reset()
			}
		}
		if ctx.Err() != nil {
			return
		}
		f.broke(err)
		switch {
		case errors.Is(err, errResync):
			continue // asked for by the pinger, at its pace
		case errors.Is(err, errReplaced), errors.Is(err, sdk.ErrCompacted) && errors.Is(err, sdk.ErrOtherCluster):
			log.Info("the store has a new history; listing it again", "prefix", f.cfg.Prefix)
			backoff.Reset()
		case optional != nil && errors.Is(err, sdk.ErrPermissionDenied):
			if !refused {
				log.Info("the user may not read this prefix; going on without it", "prefix", f.cfg.Prefix)
				optional.Refused()
			}
			refused = true
		case errors.Is(err, sdk.ErrCompacted):
			log.Info("history that the copy needs was compacted; listing it anew", "prefix", f.cfg.Prefix, "error", err)
		default:
			log.Warn("feed of the copy broke; serving what is known", "prefix", f.cfg.Prefix, "error", err)
		}
		backoff.Wait(ctx)
	}
}

var (
	// errResync ends follow for a new listing.
	errResync = errors.New("listing the prefix again")
	// errReplaced ends a listing or a watch when the client adopts another history.
	errReplaced = errors.New("the store has a new history")
)

// list replaces the mirror's state and returns the epoch that the state belongs to.
func (f *Feed) list(ctx context.Context) (*binding.Epoch, error) {
	select {
	case <-f.resync: // this listing serves the request
	default:
	}
	start, before := time.Now(), f.binding.Current()
	f.mirror.Begin(true)
	rev, err := f.cfg.Source.List(ctx, func(kv sdk.KV) { f.mirror.Apply(sdk.Event{Type: sdk.Put, KV: kv}) })
	epoch := f.binding.Current()
	if before.Replaced() != nil {
		return nil, errReplaced // the pages may be of two histories
	}
	if err != nil {
		return nil, err
	}
	f.identify(epoch.Identity)
	f.mirror.Commit(rev)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.listed(epoch, rev, start)
	return epoch, nil
}

// item is what the watch yields.
type item struct {
	batch sdk.WatchBatch
	err   error
}

// follow applies the watch from the last commit on.
func (f *Feed) follow(ctx context.Context, epoch *binding.Epoch) error {
	ctx, cancel := context.WithCancel(ctx)
	items := make(chan item, 64)
	var watching sync.WaitGroup
	from := f.rev() + 1
	watching.Go(func() {
		defer close(items)
		for b, err := range f.cfg.Source.Watch(ctx, from, f.ask) {
			if epoch.Replaced() != nil {
				b, err = sdk.WatchBatch{}, errReplaced // the watch may have begun in the new history
			}
			select {
			case items <- item{b, err}:
			case <-ctx.Done():
				return
			}
		}
	})
	defer func() {
		cancel()
		watching.Wait()
	}()
	for {
		select {
		case it, ok := <-items:
			if err := f.take(it, ok, items); err != nil {
				return err
			}
		case <-f.resync:
			return errResync
		case <-epoch.Context().Done():
			return errReplaced
		}
	}
}

// maxCoalesced bounds the batches committed together, so that a flood can't hold back the first change.
const maxCoalesced = 256

var errWatchEnded = errors.New("watch ended without an error")

// take applies an item and all that have arrived behind it: a burst costs the mirror one change.
func (f *Feed) take(it item, ok bool, items <-chan item) error {
	old := f.rev()
	rev := old
	f.mirror.Begin(false)
	for n := 1; ok && it.err == nil; n++ {
		if it.batch.Progress {
			rev = max(rev, it.batch.Header.Revision)
		}
		for _, ev := range it.batch.Events {
			// The batch's header may be ahead of its last event while the member catches up.
			rev = max(rev, ev.KV.ModRevision)
			f.mirror.Apply(ev)
		}
		if n == maxCoalesced {
			break
		}
		select {
		case it, ok = <-items:
			continue
		default:
		}
		break
	}
	if ok && it.err == nil || rev > old {
		f.heardNow()
	}
	if rev > old {
		f.commit(rev)
	}
	if !ok {
		return errWatchEnded
	}
	return it.err
}
