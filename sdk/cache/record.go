package cache

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/sdk"
)

const (
	// chunkSize is how many bytes of keys are collected before they are handed to the disk.
	chunkSize = 512 << 10
	// maxUnsaved is how many bytes of changes may wait for a slow or failing disk.
	maxUnsaved = 32 << 20
)

var errDiskBehind = errors.New("the disk is too slow or keeps failing")

// weight approximates the memory that a key takes, which is more than its size on disk.
func weight(kv sdk.KV) int { return len(kv.Key) + len(kv.Value) + 96 }

// unsaved holds what the feed has committed to the mirror but not yet written to the file.
type unsaved struct {
	live bool  // the mirror's state has come from the store
	rev  int64 // the last committed revision
	// listing numbers the full listings; 0 stands for the file that was loaded. The changes apply
	// only to a file that descends from the same listing. Dropping changes also increments it.
	listing    int
	listedSize int64
	small      *smallListing // the listing itself, if it is small and has not been written yet

	changes map[string]sdk.Event // the last change of each key
	size    int                  // the weight of changes
}

type smallListing struct {
	head cachefile.Head
	keys []sdk.KV
}

func (u *unsaved) set(ev sdk.Event) {
	if old, ok := u.changes[ev.KV.Key]; ok {
		u.size -= weight(old.KV)
	} else if u.changes == nil {
		u.changes = map[string]sdk.Event{}
	}
	u.changes[ev.KV.Key] = sdk.Event{Type: ev.Type, KV: ev.KV}
	u.size += weight(ev.KV)
}

// putBack returns changes that could not be written, unless newer ones have replaced them.
func (d *diskCache) putBack(u unsaved) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.listing != u.listing {
		return
	}
	for _, ev := range d.mu.changes {
		u.set(ev)
	}
	d.mu.changes, d.mu.size = u.changes, u.size
}

// addChanges queues the changes that lead to revision rev.
func (d *diskCache) addChanges(rev int64, events []sdk.Event) {
	d.mu.Lock()
	overflow := d.mu.size > maxUnsaved
	if overflow {
		d.mu.unsaved = unsaved{listing: d.mu.listing + 1, listedSize: d.mu.listedSize}
	}
	d.mu.live, d.mu.rev = true, rev
	for _, ev := range events {
		d.mu.set(ev)
	}
	full := d.mu.size > chunkSize
	d.mu.Unlock()
	if overflow {
		d.Wrote(errDiskBehind)
	}
	if full && d.WriteErr() == nil {
		chanutil.Signal(d.wake)
	}
}

// A recorder is a Mirror that passes each change on to another Mirror and to the file.
type recorder struct {
	next Mirror
	feed *Feed
	disk *diskCache

	events  []sdk.Event // the uncommitted changes
	listing *listing    // nil unless a listing is in progress
}

// A listing is a full listing on its way to the file. A small one stays in memory until it has been
// written. A large one is written while it arrives.
type listing struct {
	start       time.Time
	keys        []sdk.KV
	size, total int
	spool       *spool // nil while the listing is small
}

func (r *recorder) Begin(reset bool) {
	r.discard()
	if reset {
		r.listing = &listing{start: time.Now()}
		r.disk.inListing.Store(true)
	}
	r.next.Begin(reset)
}

// discard drops an uncommitted change. The feed must call it after a failed listing, which may hold
// the lock of the file.
func (r *recorder) discard() {
	if r.listing != nil && r.listing.spool != nil {
		r.listing.spool.abort()
	}
	r.events, r.listing = nil, nil
	r.disk.inListing.Store(false)
}

func (r *recorder) Apply(ev sdk.Event) {
	r.next.Apply(ev)
	l := r.listing
	if l == nil {
		r.events = append(r.events, ev)
		return
	}
	l.keys = append(l.keys, ev.KV)
	if l.size += weight(ev.KV); l.size < chunkSize {
		return
	}
	if l.spool == nil {
		l.spool = r.disk.startSpool()
	}
	l.spool.send(chunk{keys: l.keys})
	l.keys, l.size, l.total = nil, 0, l.total+l.size
}

func (r *recorder) Commit(rev int64) {
	if r.listing == nil {
		r.disk.addChanges(rev, r.events)
		r.next.Commit(rev)
	} else {
		r.commitListing(rev)
	}
	r.events, r.listing = nil, nil
}

func (r *recorder) commitListing(rev int64) {
	l, d := r.listing, r.disk
	head := cachefile.Head{Revision: rev, Time: l.start.Round(0).UTC(), Identity: r.feed.identity}
	u := unsaved{live: true, rev: rev, listedSize: int64(l.total + l.size)}
	if l.spool == nil {
		slices.SortFunc(l.keys, func(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) })
		u.small = &smallListing{head, l.keys}
	}
	d.mu.Lock()
	u.listing = d.mu.listing + 1
	d.mu.unsaved = u
	d.mu.Unlock()
	r.next.Commit(rev)
	if l.spool != nil {
		l.spool.send(chunk{keys: l.keys, head: &head})
	}
}

// A spool writes a listing to the file in a goroutine of its own, so that a disk that hangs does not
// stop the feed. The goroutine holds the lock of the file until it ends.
type spool struct {
	disk   *diskCache
	chunks chan chunk // nil once the spool has ended or was abandoned
	failed chan struct{}
}

// A chunk is a part of a listing. Only the last one has a head.
type chunk struct {
	keys []sdk.KV
	head *cachefile.Head
}

var errAborted = errors.New("the listing was aborted")

func (d *diskCache) startSpool() *spool {
	s := &spool{disk: d, failed: make(chan struct{})}
	if !d.tryLock() {
		d.Wrote(errDiskBehind)
		return s
	}
	s.chunks = make(chan chunk)
	d.mu.Lock()
	number := d.mu.listing + 1 // the number that the listing gets when it is committed
	d.mu.Unlock()
	go func(chunks <-chan chunk) {
		defer d.unlock()
		defer close(s.failed)
		err := d.create(number, func(add func(sdk.KV) error) (cachefile.Head, error) {
			for c := range chunks {
				if err := addAll(c.keys, add); err != nil {
					return cachefile.Head{}, err
				}
				if c.head != nil {
					return *c.head, nil
				}
			}
			return cachefile.Head{}, errAborted
		})
		if !errors.Is(err, errAborted) {
			d.report(err)
		}
	}(s.chunks)
	return s
}

func (s *spool) send(c chunk) {
	if s.chunks == nil {
		return
	}
	select {
	case s.chunks <- c:
	case <-s.failed:
		s.abort()
	case <-time.After(maxDiskWait):
		s.disk.Wrote(errDiskBehind)
		s.abort()
	}
}

func (s *spool) abort() {
	if s.chunks != nil {
		close(s.chunks)
		s.chunks = nil
	}
}
