package sdk

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/internal/testutil/fuzzrand"
)

// FuzzWatchStreams delivers one sequence of events to a watch, in all the ways that members are
// allowed to. A stream may start before the requested revision, split responses into fragments,
// interleave progress notifications, come from a lagging member, or break.
//
// The watch must yield every event exactly once and only in complete revisions. It must never
// report progress beyond the events that it has yielded.
func FuzzWatchStreams(f *testing.F) {
	const created, events, fragment, last, progress, cut = 0, 1, 2, 3, 4, 5
	f.Add(int64(0), []byte{created, 3, events, 9, progress, 0, cut, 0, created, 9, events, 40})
	f.Add(int64(2), []byte{created, 0, fragment, 2, progress, 0, fragment, 1, last, 30, cut, 3, created, 1, events, 200})
	f.Add(int64(5), []byte{created, 9, fragment, 3, cut, 0, created, 9, last, 3, events, 1, events, 1, progress, 0})
	f.Fuzz(func(t *testing.T, start int64, script []byte) {
		// Build the events. Some revisions have one event and others have three.
		var history []*mvccpb.Event
		const first, lastRev = 2, 40
		for rev := int64(first); rev <= lastRev; rev++ {
			for range 1 + rev%3*(rev%2) {
				history = append(history, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte{byte(len(history))}, ModRevision: rev}})
			}
		}
		from := func(rev int64) int {
			i := slices.IndexFunc(history, func(e *mvccpb.Event) bool { return e.Kv.ModRevision >= rev })
			if i < 0 {
				i = len(history)
			}
			return i
		}
		start = max(start%lastRev, 0)
		var yielded []byte // keys of the yielded events; each key is the event's index
		d := fuzzrand.ScriptOf(script, 400)
		w := &watcher{req: &request{progress: true, fragment: true}, next: start}
		begun := -1 // index of the first event that the watch must yield
		// at is the index of the next event to send, and open is the index of the first event of
		// the unfinished batch.
		at, open := -1, 0
		send := func(r *pb.WatchResponse, rev int64) {
			r.Header = &pb.ResponseHeader{Revision: rev}
			b, ok := w.accept(r)
			if !ok {
				return
			}
			for _, e := range b.Events {
				yielded = append(yielded, e.KV.Key...)
			}
			if b.Progress && begun >= 0 && begun+len(yielded) < from(b.Header.Revision+1) {
				t.Fatalf("progress to revision %d was reported after only %d events starting at %d", b.Header.Revision, len(yielded), begun)
			}
			if n := len(b.Events); n > 0 {
				if end := from(b.Events[n-1].KV.ModRevision + 1); begun+len(yielded) != end {
					t.Fatalf("a revision was split: %d events starting at %d, but the revision ends at %d", len(yielded), begun, end)
				}
			}
		}
		for d.Left() {
			op, arg := int64(d.Next())%6, int64(d.Next())
			if at < 0 && op != created {
				continue
			}
			fragmented := at != open
			switch op {
			case created:
				if at >= 0 {
					continue
				}
				member := first + arg%(lastRev-first+1) // this member's revision
				asked := w.next
				if asked == 0 {
					asked = member + 1
				}
				if begun < 0 {
					begun = from(asked)
				}
				at = from(asked)
				if w.next > 0 { // a member may resend events from before the requested revision
					at = from(max(asked-arg%3, first))
				}
				open = at
				send(&pb.WatchResponse{Created: true}, member)
			case events, last:
				to := min(at+1+int(arg), len(history))
				for to < len(history) && history[to].Kv.ModRevision == history[to-1].Kv.ModRevision {
					to++
				}
				if at == len(history) {
					continue
				}
				send(&pb.WatchResponse{Events: history[at:to]}, history[to-1].Kv.ModRevision)
				at, open = to, to
			case fragment:
				// A fragment never includes the last event, which is left for the final response.
				to := min(at+int(arg%4), len(history)-1)
				if to < at {
					continue
				}
				send(&pb.WatchResponse{Events: history[at:to], Fragment: true}, lastRev)
				at = to
			case progress:
				rev := int64(lastRev)
				if at < len(history) {
					rev = history[at].Kv.ModRevision - 1
				}
				// The server may send a progress notification between the fragments of a batch. The
				// client must not conclude from it that the batch is complete.
				if !fragmented || len(w.parts) > 0 {
					send(&pb.WatchResponse{}, rev)
				}
			case cut:
				at, w.parts = -1, nil // reset as watcher.run does
			}
		}
		for i, key := range yielded {
			if int(key) != begun+i {
				t.Fatalf("event %d has index %d, want %d", i, key, begun+i)
			}
		}
		if begun < 0 {
			return
		}
		// An up-to-date member delivers the rest.
		w.parts = nil
		if i := from(w.next); w.next > 0 && i < len(history) {
			send(&pb.WatchResponse{Events: history[i:]}, lastRev)
		}
		if begun+len(yielded) != len(history) {
			t.Fatalf("got %d of %d events, starting at %d", len(yielded), len(history), begun)
		}
	})
}
