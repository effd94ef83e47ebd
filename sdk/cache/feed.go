package cache

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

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
		cfg.Source = clientSource{cfg.Client, cfg.Prefix}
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

	cancel context.CancelFunc
	wg     sync.WaitGroup
	resync chan struct{} // the pinger's wish for a full listing
	ask    chan struct{} // the wish to know how far the watch is

	mu struct { // guards what is known of the store: the feed and the pinger write, Staleness reads
		sync.Mutex
		rev            int64 // of the last commit
		feedOK, pingOK bool
		heard          time.Time // last time the store was heard while all was well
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

// Staleness is 0 while the store is in reach, and otherwise how long ago it was last heard: at most so old is the
// mirror's news. A loss is noticed within the ping interval and time-out.
func (f *Feed) Staleness() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.feedOK && f.mu.pingOK {
		return 0
	}
	return max(time.Since(f.mu.heard), 1)
}

// lastHeard is when the store was last heard while all was well.
func (f *Feed) lastHeard() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.heard
}

// Ask has the mirror told how far the store is, though nothing may have changed under the prefix.
func (f *Feed) Ask() { wish(f.ask) }

func wish(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default: // it is wished for already
	}
}

// contact notes what was learned about the store, and when.
func (f *Feed) contact(at time.Time, change func(feedOK, pingOK *bool)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if change != nil {
		change(&f.mu.feedOK, &f.mu.pingOK)
	}
	if f.mu.feedOK && f.mu.pingOK && at.After(f.mu.heard) {
		f.mu.heard = at
	}
}

func (f *Feed) rev() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.rev
}

func (f *Feed) commit(rev int64) {
	f.mu.Lock()
	f.mu.rev = rev
	f.mu.Unlock()
	f.mirror.Commit(rev)
}

// run lists and watches until ctx ends.
func (f *Feed) run(ctx context.Context, m Mirror) {
	optional, _ := m.(Optional)
	refused := false
	log := f.cfg.Logger
	failures := 0
	for ctx.Err() == nil {
		start := time.Now()
		err := f.list(ctx)
		if err == nil {
			f.contact(start, func(feedOK, _ *bool) { *feedOK = true })
			refused = false
			started := time.Now()
			err = f.follow(ctx)
			if time.Since(started) > f.cfg.MaxBackoff {
				failures = 0
			}
		}
		if ctx.Err() != nil {
			return
		}
		switch {
		case errors.Is(err, errResync):
			continue // asked for by the pinger, at its pace
		case optional != nil && errors.Is(err, sdk.ErrPermissionDenied):
			f.contact(time.Time{}, func(feedOK, pingOK *bool) { *feedOK, *pingOK = false, false })
			if !refused {
				log.Info("the user may not read this prefix; going on without it", "prefix", f.cfg.Prefix)
				optional.Refused()
			}
			refused = true
		case errors.Is(err, sdk.ErrCompacted):
			log.Info("history that the copy needs was compacted; listing it anew", "prefix", f.cfg.Prefix, "error", err)
		default:
			f.contact(time.Time{}, func(feedOK, _ *bool) { *feedOK = false })
			log.Warn("feed of the copy broke; serving what is known", "prefix", f.cfg.Prefix, "error", err)
		}
		sleep(ctx, f.backoff(failures))
		failures++
	}
}

// errResync ends follow for a new listing.
var errResync = errors.New("resync")

func (f *Feed) list(ctx context.Context) error {
	f.mirror.Begin(true)
	rev, err := f.cfg.Source.List(ctx, func(kv sdk.KV) { f.mirror.Apply(sdk.Event{Type: sdk.Put, KV: kv}) })
	if err != nil {
		return err
	}
	f.commit(rev)
	return nil
}

// item is what the watch yields.
type item struct {
	batch sdk.WatchBatch
	err   error
}

// follow applies the watch from the last commit on.
func (f *Feed) follow(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	items := make(chan item, 64)
	var watching sync.WaitGroup
	from := f.rev() + 1
	watching.Go(func() {
		defer close(items)
		for b, err := range f.cfg.Source.Watch(ctx, from, f.ask) {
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
	if ok || rev > old {
		f.contact(time.Now(), nil)
	}
	if rev > old {
		f.commit(rev)
	}
	if !ok {
		return errWatchEnded
	}
	return it.err
}

// ping asks the store for a sign of life now and then. A watch alone doesn't tell silence from loss.
func (f *Feed) ping(ctx context.Context) {
	log := f.cfg.Logger
	tick := time.NewTicker(f.cfg.PingInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		start, before := time.Now(), f.rev()
		pctx, cancel := context.WithTimeout(ctx, f.cfg.PingInterval)
		rev, err := f.cfg.Source.Revision(pctx)
		cancel()
		if ctx.Err() != nil {
			return
		}
		f.contact(start, func(_, pingOK *bool) {
			if *pingOK && err != nil {
				log.Warn("store is out of reach; serving what is known", "prefix", f.cfg.Prefix, "error", err)
			} else if !*pingOK && err == nil {
				log.Info("store is in reach again", "prefix", f.cfg.Prefix)
			}
			*pingOK = err == nil
		})
		if err == nil && rev < before {
			// A linearizable answer older than what had been seen before it was asked for: the store was restored to an earlier state,
			// and the watch would wait for revisions that are long in coming.
			log.Warn("store went back in time; listing it anew", "prefix", f.cfg.Prefix, "had_revision", before, "revision", rev)
			wish(f.resync)
		}
	}
}

// backoff returns the wait before attempt number n (from 0): doubled each time, with full jitter in the upper half.
func (f *Feed) backoff(n int) time.Duration {
	d := f.cfg.MaxBackoff
	if n < 20 {
		d = min(d, f.cfg.MinBackoff<<n)
	}
	return d/2 + rand.N(d/2+1)
}

func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}
