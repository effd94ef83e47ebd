package catalog

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// A follower also copies the whole registry in four cases: while AllTopic is in use, while the
// members cannot serve topics, after a start with only a whole copy's file, and after a start without
// a quorum. The stream stays open meanwhile, so that the followed topics are current when the copy ends.

// staleStartDelay is how long a new follower waits for its stream. It outlasts a normal election.
const staleStartDelay = 3 * time.Second

// fileLead is by how much the file of followed topics may be more recent than that of the whole
// copy for the latter to be preferred, if it was being served. Each records the time about once a
// minute.
const fileLead = 2 * time.Minute

// A wholeCopy is a catalog under FollowAll that belongs to a follower.
type wholeCopy struct {
	catalog atomic.Pointer[Catalog] // nil until it is open
	opened  chan struct{}
	stop    context.CancelFunc

	// The fields below are guarded by the follower's Catalog.publishing.

	latest *Snapshot
	served *Snapshot // the snapshot that the follower last served a copy of
	floor  int64     // the lowest result of ServiceRev
	// leaving is set while the follower waits for the stream to reach the served revision. Later
	// snapshots are not served, or the stream might never catch up.
	leaving bool
	counted Stats
}

// startWholeLocked returns the whole copy, which it starts if necessary.
func (u *follower) startWholeLocked() *wholeCopy {
	if w := u.whole.Load(); w != nil {
		return w
	}
	return u.launchWhole()
}

// wholeLauncher returns the value of launchWhole. A copy outlives the call that needs it, so it runs
// under the follower's ctx.
func (u *follower) wholeLauncher(ctx context.Context) func() *wholeCopy {
	opened := time.Now()
	return func() *wholeCopy {
		ctx, stop := context.WithCancel(ctx)
		began := time.Now()
		if u.c.Snapshot() == nil {
			began = opened
		}
		w := &wholeCopy{opened: make(chan struct{}), stop: stop}
		u.whole.Store(w) // before it runs, or relay could ignore its first snapshot
		u.startLocked(func() { u.runWhole(ctx, w, began) })
		return w
	}
}

func (u *follower) runWhole(ctx context.Context, w *wholeCopy, began time.Time) {
	u.wholeFiles.Lock()
	defer u.wholeFiles.Unlock()
	cfg := u.c.cfg
	cfg.Follow, cfg.AcceptPartial, cfg.OnChange = FollowAll, false, nil
	c := newCatalog(cfg)
	c.relay = func(ch Change) { u.relay(w, c, ch) }
	c.served = func() *Snapshot {
		<-u.opened
		return u.c.Snapshot()
	}
	if err := c.openFeed(ctx, began); err != nil { // only if ctx has ended
		close(w.opened)
		return
	}
	w.catalog.Store(c)
	if u.followsLinks.Load() {
		c.FollowLinks()
	}
	close(w.opened)
	u.relay(w, c, Change{})
	u.saveSoon(time.Now())
	<-ctx.Done()
	_ = c.Close() // never fails
	if u.file != nil {
		// The next start must find that the file of followed topics is the more recent one.
		u.file.touch()
		u.saveSoon(time.Now())
	}
}

// relay is called with each snapshot of the whole copy, and once without a snapshot when it is open.
func (u *follower) relay(w *wholeCopy, c *Catalog, ch Change) {
	u.c.publishing.Lock()
	defer u.c.publishing.Unlock()
	stats := c.Stats()
	u.c.undecodable.Add(stats.Undecodable - w.counted.Undecodable)
	u.c.events.Add(stats.Events - w.counted.Events)
	u.c.resyncs.Add(stats.Resyncs - w.counted.Resyncs)
	w.counted = stats
	if ch.New != nil {
		w.latest = ch.New
	}
	// At the start, the file of followed topics is committed before anything is served.
	if u.whole.Load() == w && (u.part != nil || !u.fromFile) {
		u.serve(ch)
	}
}

// fallBack starts the whole copy because the server lacks the method Follow, as etcd does.
func (u *follower) fallBack(spread time.Duration) {
	u.mu.Lock()
	first := !u.mu.fallback
	u.mu.fallback, u.mu.failed, u.mu.err = true, false, nil
	u.mu.Unlock()
	if !first {
		return
	}
	u.c.logger.Warn("the server cannot serve single topics, probably because it is etcd; copying the whole registry")
	// Hosts that find out together should not list together. One that has topics can wait longer.
	if u.c.Snapshot() != nil {
		spread = u.pingInterval()
	}
	if retry.Sleep(u.ctx, rand.N(spread)) {
		u.mu.Lock()
		u.startWholeLocked()
		u.mu.Unlock()
		u.c.wake()
	}
}

// startStale starts the whole copy if there is no snapshot yet. Unlike topics, it needs no quorum.
func (u *follower) startStale() {
	if u.c.Snapshot() == nil && u.startsStale() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.startWholeLocked()
	}
}

// startsStale reports whether a follower without a snapshot wants a whole copy only for its stale data.
// Its user may lack the permission for that.
func (u *follower) startsStale() bool {
	u.mu.RLock()
	defer u.mu.RUnlock()
	return !u.c.cfg.NoStaleStart && !u.mu.fallback && (u.mu.err == nil || sdk.IsTransient(u.mu.err))
}

// wholeCatalog returns the catalog of the whole copy, or nil.
func (u *follower) wholeCatalog() *Catalog {
	if w := u.whole.Load(); w != nil {
		return w.catalog.Load()
	}
	return nil
}

// source returns the catalog of the whole copy if it determines the state of the served snapshot s.
func (u *follower) source(s *Snapshot) *Catalog {
	if s != nil && s.part != nil {
		return nil
	}
	return u.wholeCatalog()
}

func (u *follower) wholeErr() error {
	if c := u.wholeCatalog(); c != nil {
		return c.Err()
	}
	return nil
}

// askWhole serves the whole copy if it has become fit for that, and helps it catch up otherwise.
func (u *follower) askWhole() {
	if c := u.wholeCatalog(); c != nil {
		c.feed.Ask()
		if u.c.publishing.TryLock() { // otherwise the lock's holder calls serve
			u.serve(Change{})
			u.c.publishing.Unlock()
		}
	}
}

// reviewWhole ends the whole copy if it is no longer needed. The stream must be current.
func (u *follower) reviewWhole(now time.Time) {
	w := u.whole.Load()
	if w == nil {
		return
	}
	s := u.c.Snapshot()
	u.mu.Lock()
	unused := u.all.idle(now) > allIdle || u.cluster.Filtered // the user may not read a whole copy
	if unused && (s == nil || s.part != nil) {
		u.whole.Store(nil)
		w.stop()
	}
	u.mu.Unlock()
	w.leaving = unused
	if unused && s != nil && s.rev > u.rev {
		u.askStream()
	}
}

// serve publishes the latest partial or whole snapshot, if it is not served yet. ch is the last
// change of either, or zero.
func (u *follower) serve(ch Change) {
	served, w := u.c.Snapshot(), u.whole.Load()
	if w != nil && u.prefersWhole(w, served, ch.Resync && ch.New == w.latest && !ch.New.fromFile) {
		if !w.leaving || served == nil {
			u.serveWhole(w, served, ch)
		}
		return
	}
	switch {
	case served.isOverlayOf(u.part) || u.part == nil:
		return
	case served != nil && served.part == nil:
		if served.history == u.part.history {
			u.floor = min(max(u.floor, served.rev), u.rev)
		}
		u.rebuild(served, time.Now())
		ch = switched(served, u.part)
		defer u.reviewWhole(time.Now())
	case served != nil && (served.history != u.part.history || served.rev > u.part.rev):
		// The cluster was restored, replaced or rolled back.
		u.rebuild(served, time.Now())
		refused := ch.Refused
		ch = switched(served, u.part)
		ch.Refused = refused
	case ch.New != u.part || !served.isOverlayOf(ch.Old):
		ch = switched(served, u.part)
	default:
		ch.Old = served
	}
	u.c.publishLocked(ch)
}

func (u *follower) serveWhole(w *wholeCopy, served *Snapshot, ch Change) {
	continues := served != nil && served.part == nil
	if continues && w.served == w.latest {
		return
	}
	s := *w.latest
	switch {
	case served == nil || served.history != s.history || s.rev < served.rev:
		w.floor = 0
	case !continues:
		w.floor = served.rev
	}
	s.first = max(s.first, w.floor)
	if u.c.cfg.Follow == FollowUsed {
		s.follower = u
	}
	if continues && ch.New == w.latest && ch.Old == w.served {
		ch.Old, ch.New = served, &s
	} else {
		ch = switched(served, &s)
	}
	w.served = w.latest
	if !continues {
		u.saveSoon(time.Now())
	}
	u.c.publishLocked(ch)
}

// prefersWhole reports whether to serve the whole copy rather than the followed topics. listed is set
// if the copy has just been read from the store, which its Staleness does not show yet.
func (u *follower) prefersWhole(w *wholeCopy, served *Snapshot, listed bool) bool {
	c := w.catalog.Load()
	switch {
	case c == nil || w.latest == nil:
		return false
	case u.part == nil:
		return true
	case served == nil:
		lead := u.part.syncedAt.Sub(w.latest.syncedAt)
		if !w.latest.fromFile || lead < 0 {
			return true
		}
		// The copy's file may be left over from before the copy was last served.
		return w.latest.history == u.part.history &&
			(w.latest.rev >= u.part.rev || u.saved.Whole && w.latest.rev >= u.saved.WholeFrom && lead < fileLead)
	}
	wholeCurrent, streamCurrent := listed || c.Staleness() == 0, u.staleness(u.part) == 0
	if served.part == nil {
		return wholeCurrent && !w.leaving || !streamCurrent || !u.c.succeeds(u.part, served) || !u.allAnswered()
	}
	if !streamCurrent && listed {
		return true // even if the store was rolled back
	}
	return wholeCurrent && !w.leaving && u.c.succeeds(w.latest, served) && (w.latest.LinksKnown() || !served.LinksKnown() || !streamCurrent)
}

// succeeds reports whether serving s after old rolls nothing back.
func (c *Catalog) succeeds(s, old *Snapshot) bool {
	return !s.fromFile && !c.outdated(s) && (old.fromFile || s.history != old.history || s.rev >= old.rev)
}

// allAnswered reports whether the partial snapshot has every lasting or pinned topic that it can get.
func (u *follower) allAnswered() bool {
	u.mu.RLock()
	defer u.mu.RUnlock()
	for _, sub := range u.mu.subs {
		if !sub.answered && (sub.lasting || sub.pins > 0) {
			return false
		}
	}
	return true
}
