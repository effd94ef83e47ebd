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

	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/sdk"
)

// View is a prefix at one revision. It never changes.
type View struct {
	rev  int64
	keys *btree.Map[string, sdk.KV]

	identity   binding.Identity
	remembered bool // from the file: see Config.File
}

// Rev is the revision.
func (v *View) Rev() int64 { return v.rev }

// History returns the ID of the history that Rev belongs to, or "" if it is unknown: see
// [sdk.Client.History].
func (v *View) History() string { return v.identity.History.String() }

// Len is the number of keys.
func (v *View) Len() int { return v.keys.Len() }

// Get returns a key as it was; false if it wasn't there. Its value must not be changed.
func (v *View) Get(key string) (sdk.KV, bool) { return v.keys.Get(key) }

// List yields the keys that begin with prefix, sorted.
func (v *View) List(prefix string) iter.Seq[sdk.KV] {
	return func(yield func(sdk.KV) bool) {
		v.keys.Ascend(prefix, func(key string, kv sdk.KV) bool { return strings.HasPrefix(key, prefix) && yield(kv) })
	}
}

// Cache is a prefix kept in memory. See the package comment.
type Cache struct {
	feed *Feed

	// The feed's alone: the keys as far as they are applied, of which each view has a copy-on-write copy.
	keys     *btree.Map[string, sdk.KV]
	changed  bool             // since the last view
	identity binding.Identity // of the last listing

	mu struct {
		sync.Mutex
		view *View         // nil until the first listing
		next chan struct{} // closed when there is another one
	}
}

// Open starts to keep the prefix. It doesn't wait for the store: Wait does. ctx bounds nothing after Open has returned; Close
// ends the copy.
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

// Close ends the copy and waits for its goroutines. The last view stays readable. It may be called again.
func (c *Cache) Close() { c.feed.Close() }

// Staleness returns 0 while the view is current, and otherwise its age: see [Feed.Staleness].
func (c *Cache) Staleness() time.Duration { return c.feed.Staleness() }

// Err returns the error that keeps the view from being current, or nil if none is known.
func (c *Cache) Err() error { return c.feed.Err() }

// View is the newest view, nil until the first listing.
func (c *Cache) View() *View {
	v, _ := c.state()
	return v
}

func (c *Cache) state() (*View, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.view, c.mu.next
}

// askAfter is how long an awaited revision may take to arrive as a change; then the store is asked how far it is, more and
// more seldom.
const askAfter = 20 * time.Millisecond

// Wait returns a view at revision rev or later, or ctx's error. With the revision that a write returned the view has the
// write in it; with 0 it is the first there is, be it from [Config.File].
//
// Wait waits through an outage, but fails at once with [sdk.ErrUnauthenticated],
// [sdk.ErrPermissionDenied] or [sdk.ErrClosed]. The cache keeps trying, so a later call may succeed.
func (c *Cache) Wait(ctx context.Context, rev int64) (*View, error) {
	var v *View
	err := c.feed.await(ctx, func() (done bool, next <-chan struct{}) {
		v, next = c.state()
		return v != nil && v.rev >= rev && (rev == 0 || !v.remembered && !c.feed.replaced(v.identity)), next
	})
	if err != nil {
		return nil, err
	}
	return v, nil
}

// await waits until check reports done, the feed fails permanently, or ctx ends. check also returns
// a channel that is closed when its result may have changed.
func (f *Feed) await(ctx context.Context, check func() (done bool, next <-chan struct{})) error {
	backoff := retry.Backoff{First: askAfter, Max: time.Second}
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
			if err := f.Err(); errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrClosed) {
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

// Views yields the view as it is, as soon as there is one, and from then on the newest each time keys have changed; those
// that came and went while the loop's body ran are passed over. It ends with ctx. It reports no
// errors: call [Cache.Wait] first to learn of a wrong password or a missing grant.
func (c *Cache) Views(ctx context.Context) iter.Seq[*View] {
	return func(yield func(*View) bool) {
		var last *View
		for {
			v, next := c.state()
			// Views between which no key changed share their keys.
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

// mirror is the Cache as its feed sees it.
type mirror struct{ *Cache }

func (m mirror) Begin(anew bool) {
	if anew {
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

func (m mirror) Commit(rev int64) { m.show(&View{rev: rev}) }

func (m mirror) Remember(rev int64, _ time.Time) { m.show(&View{rev: rev, remembered: true}) }

func (m mirror) show(v *View) {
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
