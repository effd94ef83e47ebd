package cache

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// The defaults of Config.
const (
	DefaultPingInterval = 5 * time.Second
	DefaultMinBackoff   = 100 * time.Millisecond
	DefaultMaxBackoff   = 10 * time.Second
	DefaultMaxAge       = 24 * time.Hour
)

// Config configures a [Cache] or a [Feed]. Either Client or Source is required.
type Config struct {
	// Client reads the store. The cache does not close it.
	Client *sdk.Client
	// Prefix selects the keys to cache. An empty prefix selects all keys.
	Prefix string
	// Source, if set, supplies the keys in place of Client and Prefix, for example in a test.
	Source Source
	Logger *slog.Logger
	// PingInterval is how often the feed checks that the store is reachable. Unless it is below the
	// default, the feed sends no requests to members that confirm that on their own.
	PingInterval time.Duration
	// MinBackoff and MaxBackoff bound the jittered wait after a failed attempt to load the keys.
	MinBackoff, MaxBackoff time.Duration
	// File, if set, is the path at which the cache is saved, readable only by its owner. A new
	// cache serves the file's content until it has loaded the keys from the store. A file that is
	// damaged or belongs to another prefix is moved aside. The directory must exist, and caches
	// must not share a file. Changes are appended to a second file, named File + ".journal".
	File string
	// MaxAge is the age beyond which File or an agent's copy is ignored at startup.
	MaxAge time.Duration
	// NoStaleStart makes a new cache wait for a quorum, unless it has a File. See the package comment.
	NoStaleStart bool
}

// ErrNoSource reports that the configuration has neither a Client nor a Source.
var ErrNoSource = errors.New("cache: no store; set Config.Client")

func (cfg Config) withDefaults() (Config, error) {
	if cfg.Source == nil {
		if cfg.Client == nil {
			return cfg, ErrNoSource
		}
		cfg.Source = clientSource{client: cfg.Client, prefix: cfg.Prefix}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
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

// A Mirror, which may change in any release, is a data structure that a [Feed] keeps up to date.
// Calls of its methods never overlap.
type Mirror interface {
	// Begin starts a change and discards any uncommitted one. If reset is true, a full listing
	// follows, and the change starts from an empty state.
	Begin(reset bool)
	Apply(ev sdk.Event)
	// Commit publishes the events applied since Begin as the state at revision rev. It must not
	// block.
	Commit(rev int64)
}

// A Rememberer, which may change in any release, is a Mirror that distinguishes stale data from
// live data. Other mirrors get no stale data except that of Config.File.
type Rememberer interface {
	// Remember is called instead of Commit for data that was current at the given time or earlier.
	// For Config.File, the call happens before Follow returns. Without a usable file, it happens if the
	// feed starts during an outage.
	//
	// The first listing from the store replaces this data. If the cluster was restored or replaced
	// since the file was written, the listing's revision is unrelated to rev.
	Remember(rev int64, at time.Time)
}

// A HistoryObserver, which may change in any release, is a Mirror that needs to know the history ID
// of its revisions; see [sdk.Client.History].
type HistoryObserver interface {
	// ObserveHistory is called before the Commit of each listing and before Remember. id is the
	// history ID, or "" if it is unknown. If replaced is true, the cluster was restored or replaced
	// since the previous state, so that state's revisions are now meaningless.
	ObserveHistory(id string, replaced bool)
}

// Optional, which may change in any release, is implemented by a Mirror that can work without
// access to its prefix.
type Optional interface {
	// Refused is called when the user may not read the prefix. The feed logs that once and keeps
	// retrying.
	Refused()
}

// A Feed, which may change in any release, keeps a Mirror up to date until Close.
type Feed struct {
	cfg    Config
	mirror Mirror
	file   *diskCache // nil without a file
	began  time.Time  // see FollowSince

	// binding tracks which cluster the client is talking to. With Config.Source it never changes.
	binding  *binding.Binding
	observer HistoryObserver // nil if the mirror does not implement it
	keys     *Cache          // nil unless the mirror is a Cache
	// identity identifies the cluster that the mirror's state came from. Only the goroutine that
	// executes Feed.run uses it.
	identity binding.Identity
	// mustList is set while the mirror's state must not be resumed. The same goroutine uses it.
	mustList       bool
	remembered     bool   // the mirror has received stale data
	stopStaleStart func() // see beginStaleStart

	cancel   context.CancelFunc
	wg       sync.WaitGroup
	resync   chan struct{} // requests a full listing
	progress chan struct{} // requests a progress notification from the watch

	// The fields in mu are written by Feed.run and Feed.ping, and read by Feed.Staleness.
	mu struct {
		sync.Mutex
		freshness
	}
}

// Follow, which may change in any release, starts a feed that keeps m up to date. It does not
// block. It returns [ErrNoSource] if cfg has no Client or Source. The feed runs until Close,
// regardless of ctx.
func Follow(ctx context.Context, cfg Config, m Mirror) (*Feed, error) {
	return FollowSince(ctx, cfg, m, time.Now())
}

// FollowSince, which may change in any release, is like [Follow] for a caller that has been waiting
// for data since began. That time counts towards the delay before a stale start.
func FollowSince(ctx context.Context, cfg Config, m Mirror, began time.Time) (*Feed, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	f := &Feed{cfg: cfg, mirror: m, began: began, resync: make(chan struct{}, 1), progress: make(chan struct{}, 1)}
	f.binding = binding.New(binding.Config{})
	if s, ok := cfg.Source.(clientSource); ok {
		f.binding = binding.Of(s.client.Conn())
		// Beats replace pings, unless they would be less frequent.
		if cfg.Client != nil && cfg.PingInterval >= pulse.Interval {
			s.onBeat = f.recordBeat
			f.cfg.Source = s
		}
	}
	f.observer, _ = m.(HistoryObserver)
	if own, ok := m.(mirror); ok {
		f.keys = own.Cache
	}
	f.mu.pingOK = true
	f.mu.confirmed = time.Now()
	if cfg.File != "" {
		f.mirror = f.openFile(m)
	}
	ctx, f.cancel = context.WithCancel(context.WithoutCancel(ctx))
	f.wg.Go(func() { f.run(ctx, m) })
	f.wg.Go(func() { f.ping(ctx) })
	if f.file != nil {
		f.wg.Go(func() { f.file.run(ctx) })
	}
	return f, nil
}

// Close stops the feed and waits for its goroutines. It may be called again.
func (f *Feed) Close() {
	f.cancel()
	f.wg.Wait()
	if f.file != nil {
		f.file.save(true)
	}
}

// FileError returns an error if [Config.File] cannot be written or was found damaged, and nil
// otherwise. The error includes a remedy.
func (f *Feed) FileError() error {
	if f.file == nil {
		return nil
	}
	return f.file.Problem()
}

// Ask requests a progress notification, so that the mirror learns the store's revision even if no
// key under the prefix has changed. It does not block.
func (f *Feed) Ask() { chanutil.Signal(f.progress) }

func (f *Feed) commit(rev int64) {
	f.mu.Lock()
	f.mu.advance(rev)
	f.mu.Unlock()
	f.mirror.Commit(rev)
}

func (f *Feed) setIdentity(id binding.Identity) {
	if f.observer != nil {
		f.observer.ObserveHistory(id.History.String(), id.Conflicts(f.identity))
	}
	f.identity = id
	if f.keys != nil {
		f.keys.identity = id
	}
}

// remember publishes the keys that were applied to m as data that was current at the given time.
func (f *Feed) remember(m Mirror, id binding.Identity, rev int64, at time.Time) {
	f.mu.Lock()
	f.mu.confirmed = at
	f.mu.Unlock()
	f.remembered = true
	f.setIdentity(id)
	if r, ok := m.(Rememberer); ok {
		r.Remember(rev, at)
	} else {
		m.Commit(rev)
	}
}

// replaced reports whether the cluster identified by id has since been restored or replaced.
func (f *Feed) replaced(id binding.Identity) bool { return f.binding.Current().Conflicts(id) }

// run loads the keys and then watches them for changes, until ctx ends.
func (f *Feed) run(ctx context.Context, m Mirror) {
	optional, _ := m.(Optional)
	refused := false
	log := f.cfg.Logger
	backoff := retry.Jittered(f.cfg.MinBackoff, f.cfg.MaxBackoff)
	f.bridgeOutage(ctx)
	f.beginStaleStart(ctx, m)
	defer f.endStaleStart()
	ctx = clientinfo.Background(ctx, 0)
	for ctx.Err() == nil {
		var permissions, recovered <-chan struct{}
		if f.cfg.Client != nil {
			permissions = pulse.Of(f.cfg.Client.Conn()).Changed()
			recovered = clientinfo.Recovered(f.cfg.Client.Conn())
		}
		epoch, err := f.sync(ctx)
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
		f.recordFailure(err)
		if errors.Is(err, errResync) || errors.Is(err, sdk.ErrPermissionDenied) {
			f.endStaleStart()
			f.mustList = true
		}
		switch {
		case errors.Is(err, errResync):
			continue // no backoff is needed: resyncs occur at most once per ping interval
		case errors.Is(err, errReplaced), errors.Is(err, sdk.ErrCompacted) && errors.Is(err, sdk.ErrOtherCluster):
			log.Info("the cluster was restored or replaced; listing the prefix again", "prefix", f.cfg.Prefix)
			backoff.Reset()
		case optional != nil && errors.Is(err, sdk.ErrPermissionDenied):
			if !refused {
				log.Info("the user may not read this prefix; continuing without it", "prefix", f.cfg.Prefix)
				optional.Refused()
			}
			refused = true
		case errors.Is(err, sdk.ErrCompacted):
			log.Info("the watch's revision was compacted; listing the prefix again", "prefix", f.cfg.Prefix, "error", err)
		default:
			log.Warn("cannot update the cache; serving cached data", "prefix", f.cfg.Prefix, "error", err)
		}
		if !errors.Is(err, sdk.ErrPermissionDenied) {
			permissions = nil
		}
		if !sdk.IsTransient(err) {
			recovered = nil
		}
		select {
		case <-ctx.Done():
		case <-time.After(backoff.Next()):
		case <-permissions:
		case <-recovered:
			retry.Sleep(ctx, backoff.Delay(0)) // other calls may keep succeeding while this one fails
		}
	}
}

var (
	// errResync makes follow return, so that the prefix is listed again.
	errResync = errors.New("the prefix must be listed again")
	// errReplaced ends a listing or a watch when the client switches to a restored or new cluster.
	errReplaced = errors.New("the cluster was restored or replaced")
)

// list loads all keys into the mirror, replacing its state. It returns the epoch that the new state
// belongs to, that is, the period during which the client stays with the same cluster.
func (f *Feed) list(ctx context.Context) (*binding.Epoch, error) {
	select {
	case <-f.resync: // this listing satisfies any pending resync request
	default:
	}
	start, before := time.Now(), f.binding.Current()
	begin := sync.OnceFunc(func() {
		f.endStaleStart()
		f.mirror.Begin(true)
	})
	if f.stopStaleStart == nil {
		begin()
	}
	rev, err := f.cfg.Source.List(ctx, func(kv sdk.KV) {
		begin()
		f.mirror.Apply(sdk.Event{Type: sdk.Put, KV: kv})
	})
	epoch := f.binding.Current()
	if before.Replaced() != nil {
		return nil, errReplaced // The listing may mix pages from before and after a restore.
	}
	if err != nil {
		return nil, err
	}
	begin()
	f.setIdentity(epoch.Identity)
	f.mirror.Commit(rev)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.listed(epoch, rev, start)
	return epoch, nil
}

type item struct {
	batch sdk.WatchBatch
	err   error
}

// follow watches for changes after the last committed revision and applies them to the mirror.
func (f *Feed) follow(ctx context.Context, epoch *binding.Epoch) error {
	ctx, cancel := context.WithCancel(ctx)
	items := make(chan item, 64)
	var watching sync.WaitGroup
	from := f.rev() + 1
	watching.Go(func() {
		defer close(items)
		for b, err := range f.cfg.Source.Watch(ctx, from, f.progress) {
			if epoch.Replaced() != nil {
				// The batch may come from the restored or new cluster, so discard it.
				b, err = sdk.WatchBatch{}, errReplaced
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
			if err := f.applyBurst(it, ok, items); err != nil {
				return err
			}
		case <-f.resync:
			return errResync
		case <-epoch.Context().Done():
			return errReplaced
		}
	}
}

// maxCoalesced limits how many watch batches are committed together, so that a flood of changes
// cannot delay the commit of the first one indefinitely.
const maxCoalesced = 256

var errWatchEnded = errors.New("watch ended without an error")

// applyBurst applies one result of the watch, and the results queued behind it, as a single change
// of the mirror.
func (f *Feed) applyBurst(it item, ok bool, items <-chan item) error {
	old := f.rev()
	rev := old
	f.mirror.Begin(false)
	for n := 1; ok && it.err == nil; n++ {
		if it.batch.Progress {
			rev = max(rev, it.batch.Header.Revision)
		}
		for _, ev := range it.batch.Events {
			// Use the event's revision: while the watch catches up, the batch's header may be ahead
			// of its last event.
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
		f.recordResponse()
	}
	if rev > old {
		f.commit(rev)
	}
	if !ok {
		return errWatchEnded
	}
	return it.err
}
