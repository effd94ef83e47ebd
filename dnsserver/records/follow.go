package records

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// A Follower maintains the latest [Table]. It is safe for concurrent use.
type Follower struct {
	table  atomic.Pointer[Table]
	known  chan struct{}
	denied atomic.Bool
}

// NewFollower returns a Follower that has no table yet.
func NewFollower() *Follower { return &Follower{known: make(chan struct{})} }

// Follow watches the records until the returned feed is closed. It overrides cfg.Prefix and must be
// called only once. If the user may not read the records, the table is empty; if the permission is
// revoked later, the last table is kept.
func (f *Follower) Follow(ctx context.Context, cfg cache.Config) (*cache.Feed, error) {
	cfg.Prefix = Prefix
	return cache.Follow(ctx, cfg, &mirror{follower: f, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))})
}

// Table returns the latest table, or nil until Known is closed.
func (f *Follower) Table() *Table { return f.table.Load() }

// Known returns a channel that is closed once the store or the cache file has been read.
func (f *Follower) Known() <-chan struct{} { return f.known }

// Denied reports whether the user lacks permission to read the records.
func (f *Follower) Denied() bool { return f.denied.Load() }

// mirror receives the changes of the stored records and builds a Table from them. It runs in the
// goroutine of the cache.Feed.
type mirror struct {
	follower *Follower
	log      *slog.Logger
	next     *Table
	changed  bool
	first    sync.Once
}

func (m *mirror) Begin(reset bool) {
	if reset {
		m.next, m.changed = newTable(), true
	}
}

func (m *mirror) Apply(ev sdk.Event) {
	m.changed = true
	m.next.remove(ev.KV.Key)
	if ev.Type == sdk.Delete {
		return
	}
	r, err := Decode(ev.KV.Key, ev.KV.Value)
	if err != nil {
		if IsRecord(ev.KV.Key) {
			m.log.Warn("ignoring an invalid DNS record", "key", ev.KV.Key[:min(len(ev.KV.Key), maxKey)], "error", err)
		}
		return
	}
	r.CreateRevision = ev.KV.CreateRevision
	m.next.add(r)
}

func (m *mirror) Commit(int64) {
	m.follower.denied.Store(false)
	m.publish()
}

func (m *mirror) publish() {
	if m.changed {
		m.changed = false
		m.follower.table.Store(&Table{m.next.byKey.Copy(), m.next.byOwner.Copy(), m.next.byZone.Copy()})
		m.first.Do(func() { close(m.follower.known) })
	}
}

// Refused implements cache.Optional.
func (m *mirror) Refused() {
	m.follower.denied.Store(true)
	if m.follower.Table() == nil {
		m.Begin(true)
		m.publish()
	}
}
