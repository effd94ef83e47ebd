package watch

import (
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
)

// A Request describes a watcher to create.
type Request struct {
	ID       int64  // 0: the stream picks one
	Key      []byte // empty: the smallest key, "\x00"
	End      []byte // empty: Key alone; "\x00": everything from Key on; else [Key, End)
	StartRev int64  // 0: from the revision after the hub's present one

	// Owner is the account that the watcher counts for; see Config.MaxWatchers. It may be empty.
	Owner string

	PrevKV   bool // events carry the pair they replaced, where it isn't compacted
	Progress bool // periodic progress notifications (Stream.Tick)
	Fragment bool // the client can reassemble split responses
	NoPut    bool // leave out puts
	NoDelete bool // leave out deletes
}

// A Response is one message to a stream's client.
type Response struct {
	WatchID int64 // -1 for refused requests and for progress of the whole stream
	// Rev is the store revision of this response. With events, it is the last event's revision or a
	// later one up to which the watcher has been served.
	Rev        int64
	Created    bool
	Canceled   bool
	CompactRev int64      // if positive, the watcher was canceled by this compaction
	Err        error      // why a request was refused (Created and Canceled) or a watcher revoked
	Fragment   bool       // the watcher accepts fragments
	Events     []*Encoded // in order; shared, must not be modified
}

// InvalidID is the WatchID of a response that concerns no single watcher.
const InvalidID = -1

// A watcher is one watch registration. Its last group of fields belongs to the hub (under Hub.mu)
// while it is synced, and to the stream's reader goroutine while it is behind. Ownership is
// transferred under Stream.mu.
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
	gone    bool   // canceled: nothing more may be queued
	revoked bool   // canceled by Revoke: queued events are dropped too
	sent    bool   // events went out since the last Tick
	ticked  bool   // a progress response of Tick waits in the queue
	open    uint64 // number of the queue entry that may take more live events
	// Written with both mutexes held, read with either.
	synced bool

	// Owned by the hub or the reader; see above.
	next     int64   // first revision not yet queued; see the package documentation
	home     *bucket // bucket in the group that holds it
	slot     int
	gather   []*Encoded // events collected from one batch, not yet queued
	cost     int        // of gather
	overflow int64      // first revision of the batch that is not to be queued, 0 if none
}

// wants reports whether an event with a matching key passes the filters and start revision.
func (w *watcher) wants(ev *mvcc.Event) bool {
	if ev.Delete {
		return !w.noDelete && ev.Rev >= w.next
	}
	return !w.noPut && ev.Rev >= w.next
}

// collect adds an event to gather and reports whether it is the watcher's first in this batch. The
// revision that exceeds limit, and all later ones, are left to be read from history.
func (w *watcher) collect(c *encoder, limit int) (first bool) {
	if w.overflow != 0 {
		return false
	}
	first = len(w.gather) == 0
	e := c.form(w.prevKV)
	w.cost += e.cost()
	if w.cost > limit {
		w.overflow = e.Rev
		return first
	}
	e.watchers++
	if first {
		w.gather = e.asSlice()
	} else {
		w.gather = append(w.gather, e)
	}
	return first
}

// take empties gather. It returns only whole revisions below overflow.
func (w *watcher) take() (evs []*Encoded, overflow int64) {
	evs, overflow = w.gather, w.overflow
	w.gather, w.cost, w.overflow = nil, 0, 0
	if overflow != 0 {
		for len(evs) > 0 && evs[len(evs)-1].Rev >= overflow {
			evs = evs[:len(evs)-1]
		}
	}
	return evs, overflow
}
