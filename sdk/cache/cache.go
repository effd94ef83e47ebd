package cache

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/btree"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/sdk"
)

// A View is an immutable snapshot of a prefix at one revision.
type View struct {
	rev  int64
	keys *btree.Map[string, sdk.KV]

	identity binding.Identity
	fromFile bool // loaded from Config.File, or by a stale start
}

// Rev returns the view's revision.
func (v *View) Rev() int64 { return v.rev }

// History returns the history ID that the view's revision belongs to, or "" if it is unknown. See
// [sdk.Client.History].
func (v *View) History() string { return v.identity.History.String() }

// Len returns the number of keys.
func (v *View) Len() int { return v.keys.Len() }

// Get returns a key and reports whether it exists. The caller must not modify the value.
func (v *View) Get(key string) (sdk.KV, bool) { return v.keys.Get(key) }

// List yields the keys that begin with prefix, sorted.
func (v *View) List(prefix string) iter.Seq[sdk.KV] {
	return func(yield func(sdk.KV) bool) {
		v.keys.Ascend(prefix, func(key string, kv sdk.KV) bool { return strings.HasPrefix(key, prefix) && yield(kv) })
	}
}

// A Cache keeps the keys of a prefix in memory. It is safe for concurrent use.
type Cache struct {
	feed *Feed

	// keys is the current state, used only by the feed's goroutine. Each view has a copy-on-write
	// snapshot of it.
	keys     *btree.Map[string, sdk.KV]
	changed  bool             // the keys field has changed since the last view was published
	identity binding.Identity // the cluster's identity when all keys were last loaded

	mu struct {
		sync.Mutex
		view *View         // nil until the keys are first loaded
		next chan struct{} // closed when view is replaced
	}
}

// Open starts caching the prefix. It does not block; use [Cache.Wait] to wait for data. It returns
// [ErrNoSource] if cfg has no Client or Source. The cache runs until Close, regardless of ctx.
func Open(ctx context.Context, cfg Config) (*Cache, error) {
	c := newCache()
	var err error
	c.feed, err = Follow(ctx, cfg, mirror{c})
	if err != nil {
		return nil, err
	}
	return c, nil
}

func newCache() *Cache {
	c := &Cache{}
	c.mu.next = make(chan struct{})
	return c
}

// Close stops the cache and waits for its goroutines. The last view stays readable. Close may be
// called more than once.
func (c *Cache) Close() { c.feed.Close() }

// Staleness returns 0 while the view is current, and otherwise its age: see [Feed.Staleness].
func (c *Cache) Staleness() time.Duration { return c.feed.Staleness() }

// Err returns the error that keeps the view from being current, or nil if none is known.
func (c *Cache) Err() error { return c.feed.Err() }

// View returns the latest view, or nil if the keys have not been loaded yet. It does not block.
func (c *Cache) View() *View {
	v, _ := c.state()
	return v
}

func (c *Cache) state() (*View, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.view, c.mu.next
}

// progressDelay is how long await waits for an event before it asks the watch for a progress
// notification. It then repeats the request with backoff.
const progressDelay = 20 * time.Millisecond

// Wait blocks until there is a view at revision rev or later, and returns that view. If ctx ends
// first, it returns the context's error. To get a view that includes a write, pass the write's
// revision. With rev 0, any view qualifies, including a stale one.
//
// Wait keeps waiting during an outage. However, it returns the errors [sdk.ErrUnauthenticated],
// [sdk.ErrPermissionDenied], [sdk.ErrWatchCanceled] and [sdk.ErrClosed] at once. The cache keeps
// retrying in the background, so a later call may succeed.
func (c *Cache) Wait(ctx context.Context, rev int64) (*View, error) {
	var v *View
	err := c.feed.await(ctx, func() (done bool, next <-chan struct{}) {
		v, next = c.state()
		return v != nil && v.rev >= rev && (rev == 0 || !v.fromFile && !c.feed.replaced(v.identity)), next
	})
	if err != nil {
		return nil, err
	}
	return v, nil
}

// await blocks until the check callback reports that it is done, the feed fails permanently, or ctx
// ends. The callback also returns a channel that is closed when its result may have changed.
func (f *Feed) await(ctx context.Context, check func() (done bool, next <-chan struct{})) error {
	backoff := retry.Backoff{First: progressDelay, Max: time.Second}
	timer := time.NewTimer(backoff.Next())
	defer timer.Stop()
	for {
		done, next := check()
		if done {
			return nil
		}
		select {
		case <-next:
		case <-timer.C:
			if err := f.Err(); errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrPermissionDenied) ||
				errors.Is(err, sdk.ErrWatchCanceled) || errors.Is(err, sdk.ErrClosed) {
				return fmt.Errorf("cache: read %q: %w", f.cfg.Prefix, err)
			}
			f.Ask()
			timer.Reset(backoff.Next())
		case <-ctx.Done():
			if err := f.Err(); err != nil {
				return fmt.Errorf("%w; cache: read %q: %w", ctx.Err(), f.cfg.Prefix, err)
			}
			return ctx.Err()
		}
	}
}

// Views yields the current view as soon as there is one. It then yields the latest view whenever
// the keys change, until ctx ends. If several changes occur while the loop body runs, the
// intermediate views are skipped.
//
// Views reports no errors. Call [Cache.Wait] first to detect a wrong password or a missing
// permission.
func (c *Cache) Views(ctx context.Context) iter.Seq[*View] {
	return func(yield func(*View) bool) {
		var last *View
		for {
			v, next := c.state()
			// If no key changed between two views, they share the same map.
			if v != nil && (last == nil || v.keys != last.keys) {
				last = v
				if !yield(v) {
					return
				}
				continue
			}
			select {
			case <-next:
			case <-ctx.Done():
				return
			}
		}
	}
}

// mirror adapts a Cache to [Mirror].
type mirror struct{ *Cache }

func (m mirror) Begin(reset bool) {
	if reset {
		m.keys, m.changed = new(btree.Map[string, sdk.KV]), true
	}
}

func (m mirror) Apply(ev sdk.Event) {
	m.changed = true
	if ev.Type == sdk.Delete {
		m.keys.Delete(ev.KV.Key)
	} else {
		m.keys.Set(ev.KV.Key, ev.KV)
	}
}

func (m mirror) Commit(rev int64) { m.publish(&View{rev: rev}) }

func (m mirror) Remember(rev int64, _ time.Time) { m.publish(&View{rev: rev, fromFile: true}) }

func (m mirror) publish(v *View) {
	v.identity = m.identity
	if m.changed {
		v.keys, m.changed = m.keys.Copy(), false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if v.keys == nil {
		v.keys = m.mu.view.keys
	}
	m.mu.view = v
	close(m.mu.next)
	m.mu.next = make(chan struct{})
}
