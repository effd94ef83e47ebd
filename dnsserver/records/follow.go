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

// Follower keeps the newest Table. Its methods may be called from any goroutine.
type Follower struct {
	table  atomic.Pointer[Table]
	known  chan struct{}
	denied atomic.Bool
}

// NewFollower returns one that knows nothing yet.
func NewFollower() *Follower { return &Follower{known: make(chan struct{})} }

// Follow watches the records until the feed is closed. Call it once; it sets cfg.Prefix. A user who may not read the records has an
// empty table, or keeps the last one if the permission was withdrawn.
func (f *Follower) Follow(ctx context.Context, cfg cache.Config) (*cache.Feed, error) {
	cfg.Prefix = Prefix
	return cache.Follow(ctx, cfg, &mirror{to: f, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))})
}

// Table is nil until Known is closed.
func (f *Follower) Table() *Table { return f.table.Load() }

// Known is closed once the store or the copy on disk has been read.
func (f *Follower) Known() <-chan struct{} { return f.known }

// Denied reports whether the user may not read the records.
func (f *Follower) Denied() bool { return f.denied.Load() }

// mirror builds the tables in the feed's goroutine.
type mirror struct {
	to      *Follower
	log     *slog.Logger
	next    *Table
	changed bool
	first   sync.Once
}

func (m *mirror) Begin(anew bool) {
	if anew {
		m.next, m.changed = newTable(), true
	}
}

func (m *mirror) Apply(ev sdk.Event) {
	m.changed = true
	m.next.remove(ev.KV.Key)
	if ev.Type == sdk.Delete || !IsRecord(ev.KV.Key) {
		return
	}
	r, err := Decode(ev.KV.Key, ev.KV.Value)
	if err != nil {
		m.log.Warn("a DNS record is not answered", "key", ev.KV.Key, "error", err)
		return
	}
	r.CreateRevision = ev.KV.CreateRevision
	m.next.add(r)
}

func (m *mirror) Commit(int64) {
	m.to.denied.Store(false)
	m.publish()
}

func (m *mirror) publish() {
	if m.changed {
		m.changed = false
		m.to.table.Store(&Table{m.next.byKey.Copy(), m.next.byOwner.Copy(), m.next.byZone.Copy()})
		m.first.Do(func() { close(m.to.known) })
	}
}

// Refused implements cache.Optional.
func (m *mirror) Refused() {
	m.to.denied.Store(true)
	if m.to.Table() == nil {
		m.Begin(true)
		m.publish()
	}
}
