package cache

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/sdk"
)

const (
	// saveEvery is how often the feed checks whether the file needs writing.
	saveEvery = 2 * time.Second
	// retryRate limits the attempts to write a whole file after a failure, in bytes per second.
	retryRate = 1 << 20
)

// diskCache saves a feed's keys to Config.File. It keeps only the unsaved changes in memory, so a
// file that has been lost can be replaced only by listing the prefix again.
type diskCache struct {
	cachefile.Monitor
	prefix        string
	maxAge        time.Duration
	lastConfirmed func() time.Time
	relist        func()        // asks the feed for a full listing
	wake          chan struct{} // asks for a save before the next tick

	inListing atomic.Bool // the feed is listing the prefix

	// busy is a channel used as a lock, so that the feed can give up on a disk that hangs. It guards
	// the files and the fields below it.
	busy      chan struct{}
	copy      *cachefile.Copy // nil if there is no usable file
	listing   int             // the listing from which copy descends; see unsaved.listing
	retryAt   time.Time       // the earliest time of the next attempt to write a whole file
	replacing int             // the listing that repair has asked for
	roomAt    time.Time       // the earliest time of the next attempt to make room on a full disk
	checkedAt time.Time       // when the files were last verified
	tight     bool            // the disk has been too small for a journal of the usual size

	mu struct {
		sync.Mutex
		unsaved
	}
}

// openFile loads Config.File into m. It returns the mirror that the feed must update from then on.
// That mirror applies each update both to m and to the file.
func (f *Feed) openFile(m Mirror) Mirror {
	d := &diskCache{
		Path: f.cfg.File, Log: f.cfg.Logger, prefix: f.cfg.Prefix, maxAge: f.cfg.MaxAge, lastConfirmed: f.lastConfirmed,
		relist: func() { chanutil.Signal(f.resync) }, wake: make(chan struct{}, 1), busy: make(chan struct{}, 1),
	}
	f.file = d
	if head, ok := d.load(m); ok {
		f.remember(m, head.Identity, head.Revision, head.Time)
	}
	return &recorder{next: m, feed: f, disk: d}
}

// load applies the keys of the file to m, without committing them.
func (d *diskCache) load(m Mirror) (head cachefile.Head, ok bool) {
	now, keys, size := time.Now(), 0, int64(0)
	d.checkedAt = now
	var c *cachefile.Copy
	ok = d.Load(func() (err error) {
		if c, err = cachefile.Open(d.Path); err != nil {
			return err
		}
		switch head = c.Head(); {
		case head.Prefix != d.prefix:
			return cachefile.OtherPrefix(head)
		case now.Sub(head.Time) > d.maxAge:
			return nil
		}
		m.Begin(true)
		keys, size = 0, 0
		return c.Each(nil, func(kv sdk.KV) error {
			keys, size = keys+1, size+diskSize(kv)
			m.Apply(sdk.Event{Type: sdk.Put, KV: kv})
			return nil
		})
	})
	switch {
	case !ok:
		return head, false
	case now.Sub(head.Time) > d.maxAge:
		d.Log.Warn("the cache file is too old to be used", "file", d.Path, "time", head.Time, "limit", d.maxAge)
		return head, false
	case head.Time.After(now):
		d.Log.Warn("the cache file's timestamp is in the future; counting its age from now", "file", d.Path, "time", head.Time)
		head.Time = now
	}
	d.Log.Info("serving the cache file until the store has been read", "file", d.Path, "keys", keys, "revision", head.Revision, "time", head.Time)
	d.copy, d.mu.listedSize = c, size
	return head, true
}

// maxDiskWait is how long the feed waits for the disk before it continues without the file.
const maxDiskWait = 10 * time.Second

// tryLock takes the lock d.busy, unless the disk seems to hang.
func (d *diskCache) tryLock() bool {
	select {
	case d.busy <- struct{}{}:
		return true
	case <-time.After(maxDiskWait):
		return false
	}
}

func (d *diskCache) unlock() { <-d.busy }

// run keeps the file up to date until ctx ends.
func (d *diskCache) run(ctx context.Context) {
	tick := time.NewTicker(saveEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-d.wake:
		}
		d.save(false)
	}
}

// save brings the file up to date. The argument is true if the feed is closing.
func (d *diskCache) save(end bool) {
	d.busy <- struct{}{}
	defer d.unlock()
	state := d.flush(end)
	switch {
	case end:
		d.syncAtClose()
		return
	case state == upToDate:
		d.tidy()
	case state == lost:
		d.repair()
	}
	if cachefile.IsFull(d.WriteErr()) {
		d.makeRoom()
	}
}

// A fileState says how the file relates to the mirror.
type fileState int

const (
	upToDate fileState = iota
	behind             // a later write can bring it up to date
	lost               // only a listing can bring it up to date
)

// flush writes the unsaved changes. If force is set, it also writes any newer timestamp.
func (d *diskCache) flush(force bool) fileState {
	// Read the confirmation time before taking the changes, so that they are at least as recent as
	// that time.
	at := d.lastConfirmed()
	d.mu.Lock()
	u := d.mu.unsaved
	d.mu.changes, d.mu.size = nil, 0
	d.mu.Unlock()
	if !u.live {
		return behind // the keys have not been loaded from the store yet
	}
	if u.small != nil {
		d.report(d.create(u.listing, func(add func(sdk.KV) error) (cachefile.Head, error) { return u.small.head, addAll(u.small.keys, add) }))
	}
	if d.copy == nil || d.listing != u.listing {
		if u.small == nil {
			return lost
		}
		d.putBack(u)
		return behind
	}
	if len(u.changes) == 0 && !d.timestampDue(u.rev, at, force) {
		return upToDate
	}
	if saved := d.copy.Head().Time; saved.After(at) && !saved.After(time.Now()) {
		at = saved // a listing was committed after the confirmation time was read
	}
	err := d.copy.Append(u.rev, at, slices.SortedFunc(maps.Values(u.changes), compareEvents))
	d.report(err)
	if d.copy == nil {
		return lost
	}
	if err != nil {
		d.putBack(u)
		return behind
	}
	return upToDate
}

func compareEvents(a, b sdk.Event) int { return strings.Compare(a.KV.Key, b.KV.Key) }

// timestampDue reports whether to record that the unchanged keys were current at the given time.
func (d *diskCache) timestampDue(rev int64, at time.Time, force bool) bool {
	head, now := d.copy.Head(), time.Now()
	switch {
	case head.Time.After(now): // the clock was set back
		return true
	case force:
		return at.After(head.Time) || rev != head.Revision
	}
	// After a failure, a write also shows whether the disk works again.
	return at.After(head.Time) && (now.Sub(head.Time) >= cachefile.ConfirmEvery || d.WriteErr() != nil && !now.Before(d.retryAt))
}

func addAll(keys []sdk.KV, add func(sdk.KV) error) error {
	for _, kv := range keys {
		if err := add(kv); err != nil {
			return err
		}
	}
	return nil
}

// create replaces the file with the result of the given listing.
func (d *diskCache) create(listing int, fill func(add func(sdk.KV) error) (cachefile.Head, error)) error {
	c, err := cachefile.Create(d.Path, d.prefix, fill)
	if err != nil {
		return err
	}
	d.copy, d.listing = c, listing
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.listing == listing {
		d.mu.small = nil
	}
	return nil
}

func (d *diskCache) delayRetry(size int64) {
	d.retryAt = time.Now().Add(time.Duration(size) * time.Second / retryRate)
}

// repair asks for a listing to replace a lost file. It first checks that the disk has room for the
// file, so that a full disk causes no load on the store.
func (d *diskCache) repair() {
	d.mu.Lock()
	size, listing := d.mu.listedSize, d.mu.listing
	d.mu.Unlock()
	if d.inListing.Load() || d.replacing > listing || time.Now().Before(d.retryAt) {
		return
	}
	if err := cachefile.Probe(d.Path, size); err != nil {
		d.delayRetry(size)
		d.report(err)
		return
	}
	// Wait longer, in case the disk passes the probe but keeps failing otherwise.
	d.delayRetry(4 * size)
	d.Log.Info("listing the prefix again to replace the cache file", "file", d.Path)
	d.replacing = listing + 1
	d.relist()
}

// report records the result of a write, and forgets a file that turns out to be unusable.
func (d *diskCache) report(err error) {
	if errors.Is(err, cachefile.ErrChanged) || errors.Is(err, cachefile.ErrUnusable) {
		d.copy = nil
	}
	d.Wrote(err)
}
