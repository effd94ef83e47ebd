package catalog

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk/cache"
)

// A follower is the part of a catalog that implements FollowUsed. While it is idle, it costs one
// goroutine, which receives frames, and the timer of the stream.
//
// Lock Catalog.publishing before mu. OnChange runs under the former and may call Pin.
type follower struct {
	c *Catalog
	// ctx ends when the catalog is closed.
	ctx    context.Context //nolint:containedctx // Pin starts goroutines and has no context
	cancel context.CancelFunc
	// running counts the follower's goroutines. Add to it only under mu, and only before ctx ends.
	running sync.WaitGroup
	file    *usedFile // nil if nothing is saved
	// opened is closed once the files have been loaded and the better one is served.
	opened chan struct{}
	// launchWhole starts a whole copy and stores it in whole. Call it under mu.
	launchWhole func() *wholeCopy

	all          subscription // records the use of AllTopic
	followsLinks atomic.Bool
	whole        atomic.Pointer[wholeCopy] // written under mu; nil unless the registry is copied
	wholeFiles   sync.Mutex                // held by the whole copy that owns Config.File

	// The fields below are guarded by Catalog.publishing.

	part     *Snapshot   // the latest partial snapshot, even while a whole copy is served
	sites    []*Snapshot // part, and the snapshots of the linked data centres
	cluster  *follow.Cluster
	links    []Link // decoded from cluster
	rev      int64
	floor    int64 // the lowest result of ServiceRev
	syncedAt time.Time
	fromFile bool
	saved    usedEntry // the head of the file at the start
	// staged lists the subscriptions whose states may differ from those in part.
	staged []*subscription
	swept  time.Time
	// overrides holds the overrides that may apply to retained instances, by key. It is nil if they
	// have not been read.
	overrides map[string]*registry.Override

	mu struct {
		sync.RWMutex
		subs map[Topic]*subscription
		// added counts the subscriptions that have been added since the last sweep.
		added int

		stream  *follow.Stream // nil while there is none
		outbox  follow.Request
		queued  bool // outbox is not empty
		sending bool // a goroutine is sending outbox
		// syncs is the last value of Request.Sync, and synced the last value that was answered.
		syncs, synced uint64

		usedFreshness
		// fallback is set while the members cannot serve topics.
		fallback bool

		timer *time.Timer
		due   time.Time // when timer fires; zero if it is stopped
	}
}

// openFollower starts c under FollowUsed. Under FollowAll, it serves the file of an earlier run until
// the whole registry has been read.
func (c *Catalog) openFollower(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	u := &follower{c: c, ctx: ctx, cancel: cancel, opened: make(chan struct{})}
	defer close(u.opened)
	c.follower, u.launchWhole = u, u.wholeLauncher(ctx)
	base := &subscription{topic: Topic{kind: kindBase}, pins: 1}
	u.mu.subs = map[Topic]*subscription{base.topic: base}
	u.mu.confirmed, u.mu.fallback = time.Now(), c.cfg.Follow == FollowAll
	needsWhole := u.mu.fallback
	if c.cfg.File != "" {
		u.file = &usedFile{
			Path: c.cfg.File + cachefile.TopicsSuffix, Log: c.logger, u: u, readOnly: c.cfg.Follow == FollowAll,
		}
		u.file.load()
		needsWhole = needsWhole || u.saved.Whole || !u.saved.AllUsed.IsZero() || modifiedAfter(c.cfg.File, u.file.Path)
	}
	if needsWhole {
		u.mu.Lock()
		w := u.startWholeLocked()
		u.mu.Unlock()
		<-w.opened
	}
	c.publishing.Lock()
	defer c.publishing.Unlock()
	if u.cluster != nil {
		u.commit(time.Now(), true)
	} else {
		u.serve(Change{})
	}
	if c.cfg.Follow == FollowUsed {
		u.mu.Lock()
		u.startLocked(u.run)
		u.mu.Unlock()
	}
}

// startLocked runs fn in a goroutine that close waits for, unless the follower is closed.
func (u *follower) startLocked(fn func()) {
	if u.ctx.Err() == nil {
		u.running.Go(fn)
	}
}

func (u *follower) close() {
	u.mu.Lock()
	u.cancel()
	if u.mu.timer != nil {
		u.mu.timer.Stop()
	}
	u.mu.Unlock()
	u.running.Wait()
	u.c.wake()
	if u.file != nil {
		u.file.save(true)
	}
}

// fileError implements FileError.
func (u *follower) fileError() (err error) {
	if u.file != nil {
		err = u.file.Problem()
	}
	if c := u.wholeCatalog(); c != nil {
		err = errors.Join(err, c.FileError())
	}
	return err
}

// pingInterval is how long a broken stream may take to recover before the catalog counts as stale.
func (u *follower) pingInterval() time.Duration {
	return cmp.Or(max(u.c.cfg.PingInterval, 0), cache.DefaultPingInterval)
}

// saveSoon schedules a write of the file.
func (u *follower) saveSoon(now time.Time) {
	if u.file != nil {
		u.schedule(now.Add(saveDelay))
	}
}

// schedule makes tick run no later than at.
func (u *follower) schedule(at time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.scheduleLocked(at)
}

func (u *follower) scheduleLocked(at time.Time) {
	if !u.mu.due.IsZero() && !at.Before(u.mu.due) || u.ctx.Err() != nil {
		return
	}
	u.mu.due = at
	if u.mu.timer != nil {
		u.mu.timer.Reset(time.Until(at))
		return
	}
	u.mu.timer = time.AfterFunc(time.Until(at), func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.mu.due = time.Time{}
		u.startLocked(u.tick)
	})
}

// tick does what depends only on time: it ages the links, ends retention and saves the file.
func (u *follower) tick() {
	u.c.publishing.Lock()
	if s := u.part; s != nil && (s.retaining() || u.followsLinks.Load() && s.dc != "") {
		u.serve(u.adopt(u.newDraft(), s.retaining(), time.Now()))
	}
	u.c.publishing.Unlock()
	if u.file != nil {
		u.file.save(false)
	}
}

// followLinks implements FollowLinks. The stream always includes the other data centres, so they only
// have to be shown.
func (u *follower) followLinks() {
	if u.followsLinks.Swap(true) {
		return
	}
	if w := u.whole.Load(); w != nil && w.catalog.Load() != nil {
		w.catalog.Load().FollowLinks()
	}
	u.schedule(time.Now())
}
