package simtest

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/watch"
)

// A watcher watches all keys or a range of keys, occasionally reconnects to another member, and
// checks every response against the oracle.
type watcher struct {
	w           *World
	name        string
	at          *member
	incarnation int
	stream      *watch.Stream
	past        *watch.Stream // previous stream, which must deliver nothing after its cancellation
	next        int64         // first revision that the watcher has not seen
	slow        bool
	ranged      bool      // each stream watches a random key range
	keys        [2][]byte // current key range
	prevKV      bool
	got         []change // scratch space for events
	wanted      []change // scratch space for watcher.committed
	again       func()   // cached method value of watcher.poll
}

func newWatcher(w *World, i int) *watcher {
	x := &watcher{w: w, name: fmt.Sprintf("watcher %d", i), next: 2, slow: i == 2, ranged: i == 1, prevKV: i != 1, keys: everything}
	x.again = x.poll
	w.after(w.between(time.Millisecond, time.Second), x.again)
	return x
}

// where describes the watcher's current member for failure reports.
func (x *watcher) where() string {
	if x.stream == nil || !x.at.up() {
		return "no member"
	}
	return fmt.Sprintf("%s, which is at revision %d,", x.at.name, x.at.n.View().KV.Rev())
}

func (x *watcher) poll() {
	w := x.w
	wait := w.between(5*time.Millisecond, 100*time.Millisecond)
	if x.slow && !w.calm {
		wait = w.between(time.Second, 5*time.Second)
	}
	w.after(wait, x.again)
	// Cancel the stream if its member has restarted, occasionally at random, or if the member was
	// removed. A member that is unaware of its removal has no leader, so real clients eventually
	// leave it too.
	if orphan := w.calm && x.at != nil && w.oracle.roster.lookup(x.at.id) == nil; x.stream != nil && (x.at.incarnation != x.incarnation || w.chance(0.005) || orphan) {
		x.cancel()
	}
	x.checkSilent()
	if x.stream == nil {
		m := w.randomHost()
		if !m.up() || w.now < m.pausedUntil {
			return
		}
		x.at, x.incarnation, x.stream = m, m.incarnation, m.hub.NewStream()
		if x.ranged {
			x.keys = ranges[w.rng.IntN(len(ranges))]
		}
		x.stream.Watch(watch.Request{Key: x.keys[0], End: x.keys[1], StartRev: x.next, Progress: true, PrevKV: x.prevKV})
	}
	if w.now < x.at.pausedUntil {
		return
	}
	if w.chance(0.2) {
		x.stream.RequestProgress()
	}
	if w.chance(0.2) {
		x.stream.Tick()
	}
	for x.stream != nil {
		r, ok, err := x.stream.Poll(context.Background())
		if err != nil {
			w.fail("%s: %v", x.name, err)
		}
		if !ok || err != nil {
			return
		}
		x.handleResponse(r)
	}
}

// cancel cancels the watch and discards pending responses. The next stream delivers those events
// again.
func (x *watcher) cancel() {
	x.retireStream()
	x.past.Cancel(0)
	for canceled := false; ; {
		r, ok, err := x.past.Poll(context.Background())
		if !ok || err != nil { // a stopped member has closed the stream
			return
		}
		if canceled && !r.Canceled {
			x.w.fail("%s: received %+v after the watch was cancelled", x.name, r)
		}
		canceled = canceled || r.Canceled
	}
}

// retireStream keeps the cancelled stream as x.past, to check that it delivers nothing more.
func (x *watcher) retireStream() {
	if x.past != nil {
		x.past.Close()
	}
	x.past, x.stream = x.stream, nil
}

// checkSilent fails the run if a response arrives after a confirmed cancellation.
func (x *watcher) checkSilent() {
	if x.past == nil {
		return
	}
	if r, ok, _ := x.past.Poll(context.Background()); ok {
		x.w.fail("%s: received %+v after the watch was cancelled", x.name, r)
	}
}

func (x *watcher) handleResponse(r watch.Response) {
	w := x.w
	w.note('w', x.at.slot, binary.LittleEndian.AppendUint64(nil, uint64(r.Rev)))
	switch {
	case r.Canceled && r.CompactRev > 0:
		if r.CompactRev <= x.next || r.CompactRev > w.oracle.compact {
			w.fail("%s on %s: cancelled for a compaction at %d, but the watch started at %d and the cluster is compacted at %d",
				x.name, x.at.name, r.CompactRev, x.next, w.oracle.compact)
		}
		x.next = r.CompactRev
		x.retireStream()
		x.incarnation = -1
	case r.Canceled:
		w.fail("%s on %s: cancelled: %v", x.name, x.at.name, r.Err)
	case len(r.Events) == 0 && !r.Created:
		// A progress notification means that everything up to Rev has been delivered, so the next
		// stream can resume after it.
		newest := int64(max(2, len(w.oracle.events))) - 1
		if rev := x.firstMissing(r.Rev + 1); rev != 0 {
			w.fail("%s on %s: progress notification at revision %d, but revision %d was not delivered", x.name, x.at.name, r.Rev, rev)
		} else if r.Rev < x.next-1 || r.Rev > newest {
			w.fail("%s on %s: progress notification at revision %d, but the watcher has all revisions before %d and the newest is %d", x.name, x.at.name, r.Rev, x.next, newest)
		}
		x.next = r.Rev + 1
	case len(r.Events) > 0:
		x.events(r.Events)
	}
}

func (x *watcher) events(evs []*watch.Encoded) {
	w := x.w
	for len(evs) > 0 {
		rev := evs[0].Rev
		got := x.got[:0]
		for len(evs) > 0 && evs[0].Rev == rev {
			c, err := w.oracle.decode(rev, evs[0].Wire)
			if err != nil {
				w.fail("%s: %v", x.name, err)
				return
			}
			got = append(got, c)
			evs = evs[1:]
			w.stats.Events++
		}
		x.got = got
		if rev < x.next {
			w.fail("%s on %s: received revision %d again after all revisions before %d", x.name, x.at.name, rev, x.next)
			return
		}
		if missed := x.firstMissing(rev); missed != 0 {
			w.fail("%s on %s: got revision %d, missed %d", x.name, x.at.name, rev, missed)
			return
		}
		committed := x.committed(rev)
		if !equalChanges(committed, got) {
			w.fail("%s on %s: the events of revision %d are %v, which differ from the committed ones", x.name, x.at.name, rev, got)
			return
		}
		if x.prevKV && !x.checkPrev(got, committed) {
			return
		}
		x.next = rev + 1
	}
}

// Key ranges for watchers. If watcher.ranged is set, the watcher picks one of: a single key, some
// of the keys used in transactions, the clients' keys, the leased keys, or all keys.
var (
	everything = [2][]byte{{0}, {0}}
	ranges     = [][2][]byte{{[]byte("t2"), nil}, {[]byte("t0"), []byte("t3")}, {[]byte("k"), []byte("l")}, {[]byte("lease/"), []byte("lease0")}, everything}
)

// committed returns the changes at rev that are in the watcher's range. The result is valid until
// the next call.
func (x *watcher) committed(rev int64) []change {
	if rev >= int64(len(x.w.oracle.events)) {
		return nil
	}
	all := x.w.oracle.events[rev]
	if !x.ranged {
		return all
	}
	x.wanted = x.wanted[:0]
	for i := range all {
		if x.wants(all[i].key) {
			x.wanted = append(x.wanted, all[i])
		}
	}
	return x.wanted
}

func (x *watcher) wants(key []byte) bool {
	from, end := x.keys[0], x.keys[1]
	if len(end) == 0 {
		return bytes.Equal(key, from)
	}
	return bytes.Compare(key, from) >= 0 && (end[0] == 0 || bytes.Compare(key, end) < 0)
}

// firstMissing returns the first revision that should have been delivered but was not, or 0. It
// considers only revisions below the given one.
func (x *watcher) firstMissing(end int64) int64 {
	for rev := x.next; rev < min(end, int64(len(x.w.oracle.events))); rev++ {
		if len(x.committed(rev)) > 0 {
			return rev
		}
	}
	return 0
}

// checkPrev reports whether the events carry the correct previous values. An event is allowed to
// omit its previous value if a compaction could have removed that value.
func (x *watcher) checkPrev(got, committed []change) bool {
	for i, c := range got {
		want := committed[i].prev
		if string(c.prev) != string(want) && (c.prev != nil || c.rev > x.w.oracle.compact) {
			x.w.fail("%s on %s: the event at revision %d gives %s the previous value %q, want %q", x.name, x.at.name, c.rev, c.key, c.prev, want)
			return false
		}
	}
	return true
}

// A seenWire caches the decoded form of an event.
type seenWire struct {
	wire    []byte
	decoded change
}

// decode is like decodeChange, but caches its results, because all watchers receive the same
// encoding of an event.
func (t *oracle) decode(rev int64, wire []byte) (change, error) {
	if rev < 0 || rev >= int64(len(t.events)) {
		return decodeChange(wire)
	}
	if n := len(t.events); n > len(t.wires) {
		t.wires = slices.Grow(t.wires, n-len(t.wires))[:n]
	}
	for i := range t.wires[rev] {
		if s := &t.wires[rev][i]; bytes.Equal(s.wire, wire) {
			return s.decoded, nil
		}
	}
	c, err := decodeChange(wire)
	if err == nil {
		t.wires[rev] = append(t.wires[rev], seenWire{bytes.Clone(wire), c})
	}
	return c, err
}

// decodeChange decodes one event as encoded in a WatchResponse: tag, length, mvccpb.Event.
func decodeChange(wire []byte) (change, error) {
	_, n := binary.Uvarint(wire)
	_, m := binary.Uvarint(wire[n:])
	var e mvccpb.Event
	if err := proto.Unmarshal(wire[n+m:], &e); err != nil {
		return change{}, err
	}
	c := changeOfKV(e.GetKv(), e.GetType() == mvccpb.Event_DELETE)
	if p := e.GetPrevKv(); p != nil {
		c.prev = append([]byte{}, p.GetValue()...)
	}
	return c, nil
}
