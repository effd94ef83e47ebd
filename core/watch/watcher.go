package watch

import (
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

// A Request describes a watcher to create.
type Request struct {
	ID       int64  // if 0, the stream assigns an ID
	Key      []byte // an empty Key means the smallest key, "\x00"
	End      []byte // exclusive; empty means only Key, and "\x00" means no upper bound
	StartRev int64  // if 0, the watch starts after the hub's current revision

	// Owner is the account that the watcher is charged to; see Config.MaxWatchers. It may be empty.
	Owner string

	PrevKV   bool // include the previous key-value pair, unless it is compacted
	Progress bool // send periodic progress notifications; see Stream.Tick
	Fragment bool // the client can reassemble split responses
	NoPut    bool // leave out puts
	NoDelete bool // leave out deletes
}

// A Response is one message to a stream's client.
type Response struct {
	WatchID int64 // -1 for refused requests and for progress of the whole stream
	// Rev is the store revision of this response. If the response has events, Rev is at least the
	// last event's revision, and the watcher has now received all of its events up to Rev.
	Rev        int64
	Created    bool
	Canceled   bool
	CompactRev int64      // if positive, a compaction at this revision canceled the watcher
	Err        error      // why the request was rejected or the watcher was revoked
	Fragment   bool       // the watcher accepts fragments
	Events     []*Encoded // in order; shared, must not be modified
}

// InvalidID is the WatchID of a response that concerns no single watcher.
const InvalidID = -1

// A watcher is one watch registration. While the watcher is synced, the hub owns the last group of
// fields below, under Hub.mu. While the watcher is behind, the stream's reader goroutine owns them.
// Ownership is transferred under Stream.mu.
type watcher struct {
	stream   *Stream
	owner    *owner // may be nil
	id       int64
	keys     interval.Range
	keyBytes int // size of the requested key and range end
	start    int64
	prevKV   bool
	progress bool
	fragment bool
	noPut    bool
	noDelete bool

	// Guarded by Stream.mu.
	canceled bool // nothing more may be queued
	revoked  bool // canceled by Revoke: queued events are dropped too
	sent     bool // events were sent since the last Tick
	ticked   bool // a progress response from Tick is still queued
	// This is the number of the queue entry to which more live events may be appended.
	open uint64
	// Writing synced requires both Hub.mu and Stream.mu. Reading it requires either one.
	synced bool

	// These fields are owned by the hub while synced, and otherwise by the reader goroutine.
	next      int64   // first revision not yet queued; see the package documentation
	bucket    *bucket // the bucket that holds this watcher, or nil
	slot      int
	collected []*Encoded // events collected from one batch, not yet queued
	cost      int        // memory cost of the collected events
	overflow  int64      // first revision left for a later batch, or 0
	// quietAfter is a revision after which the history that was read has no event for the keys.
	quietAfter int64
}

// wants reports whether ev passes the watcher's filters and is not before its start revision. It
// assumes that the event's key matches.
func (w *watcher) wants(ev *mvcc.Event) bool {
	if ev.Delete {
		return !w.noDelete && ev.Rev >= w.next
	}
	return !w.noPut && ev.Rev >= w.next
}

// collect adds an event to w.collected, and reports whether it is the watcher's first event in this
// batch. If the total cost of the collected events exceeds limit, collecting stops. The watcher
// then reads this event's revision, and all later ones, from history.
func (w *watcher) collect(c *encoder, limit int) (first bool) {
	if w.overflow != 0 {
		return false
	}
	first = len(w.collected) == 0
	e := c.form(w.prevKV)
	w.cost += e.cost()
	if w.cost > limit {
		w.overflow = e.Rev
		return first
	}
	e.watchers++
	if first {
		w.collected = e.asSlice()
	} else {
		w.collected = append(w.collected, e)
	}
	return first
}

// take returns the collected events and clears them. If w.overflow is set, it omits the events of
// that revision and later ones.
func (w *watcher) take() (evs []*Encoded, overflow int64) {
	evs, overflow = w.collected, w.overflow
	w.collected, w.cost, w.overflow = nil, 0, 0
	if overflow != 0 {
		for len(evs) > 0 && evs[len(evs)-1].Rev >= overflow {
			evs = evs[:len(evs)-1]
		}
	}
	return evs, overflow
}
