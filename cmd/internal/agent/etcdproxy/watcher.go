package etcdproxy

import (
	"context"
	"slices"
	"sort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// watcher is one watch of a client, represented as a position in a feed. The client's stream reads
// from that position at its own pace.
type watcher struct {
	stream *watchStream
	id     int64
	topic  topic
	start  int64 // the requested start revision
	began  int64 // the first revision whose events the watch receives
	notify bool  // whether the client wants periodic progress notifications
	// stranded is set while the watcher waits for a new feed. Only the stream's goroutine uses it.
	stranded bool

	// The following fields are guarded by watchHub.mu. Except for woken, only the stream's
	// goroutine writes them.
	feed *feed // nil once the watcher has ended
	// next is the revision of the first event that the watcher has not yet taken from the feed.
	next int64
	// ticks is the value that feed.ticks had when the watcher last sent a progress notification.
	ticks int
	woken bool // whether the watcher is in stream.woken
}

func (w *watcher) wakeLocked() {
	if !w.woken {
		w.woken, w.stream.woken = true, append(w.stream.woken, w)
		chanutil.Signal(w.stream.wake)
	}
}

// moveLocked moves the watcher to the given feed. If that feed is nil, it only detaches the watcher
// from its current feed. A feed ends when its last watcher leaves.
func (w *watcher) moveLocked(to *feed) {
	if from := w.feed; from != nil {
		delete(from.watchers, w)
		if len(from.watchers) == 0 {
			from.endLocked(context.Canceled)
			from.chargeLocked(0)
		}
	}
	w.feed = to
	if to != nil {
		to.watchers[w], w.ticks = struct{}{}, to.ticks
		w.wakeLocked()
	}
}

// mergeLocked tries to move the watcher to an older feed that can continue from the watcher's next
// revision. If no feed can do so yet, one of the two feeds is behind: the watcher's own feed or the
// older one. mergeLocked then requests a progress notification for that feed, so that a later
// attempt can succeed.
func (w *watcher) mergeLocked() {
	current := w.feed
	if !current.listed {
		return
	}
	var behind *feed
	for _, f := range current.hub.feeds[w.topic] {
		if f == current {
			break
		}
		switch {
		case w.notify && f.start > f.storeRevision() && w.start != f.start:
			// Skip the feed f, because w wants progress notifications. The member sends none to a
			// feed that starts at a future revision.
		case w.next < f.base:
			if f.base-1 <= f.storeRevision() {
				current.advanceToLocked(f.base - 1)
			}
		case w.next <= f.upto+1:
			w.moveLocked(f)
			return
		case behind == nil && !f.paused && w.next-1 <= current.storeRevision():
			behind = f
		}
	}
	if behind != nil {
		behind.waiting[w] = struct{}{}
		behind.advanceToLocked(w.next - 1)
	}
}

// maxDelivery is the maximum size in bytes of a delivery that contains more than one batch.
const maxDelivery = 16 << 10

// delivery is the data that a watcher must send to its client.
type delivery struct {
	batches  []*batch
	from, to int64 // the range of revisions to send from the batches
	// progress, if not nil, is the header of a periodic progress notification to send after the
	// events.
	progress *pb.ResponseHeader
	canceled *pb.WatchResponse // set if the member canceled the watch
	stranded bool              // whether the watcher needs a new feed
}

// takeLocked returns the watcher's pending events whose revision is at most limit, and advances the
// watcher past them.
func (w *watcher) takeLocked(limit int64) (d delivery) {
	f := w.feed
	if f == nil {
		return d
	}
	if w.next < f.base {
		return delivery{canceled: f.canceled, stranded: true}
	}
	if d.from, d.to = w.next, min(limit, f.upto); d.from <= d.to {
		first := sort.Search(len(f.log), func(i int) bool { return f.log[i].last >= d.from })
		end := sort.Search(len(f.log), func(i int) bool { return f.log[i].first > d.to })
		// A delivery stays in memory while its client is stalled, so limit it to one batch or a few
		// small batches.
		for i, size := first, 0; i < end; i++ {
			if size += f.log[i].size; size > maxDelivery && i > first {
				end, d.to = i, f.log[i-1].last
				w.wakeLocked()
			}
		}
		d.batches, w.next = slices.Clone(f.log[first:end]), d.to+1
		if f.charged > 0 && first < end {
			f.hold.Progress()
		}
	}
	if f.paused {
		chanutil.Signal(f.resume)
	}
	if w.next > f.upto {
		if w.notify && w.ticks != f.ticks && w.start <= f.upto && f.upto <= limit {
			d.progress = headerAt(f.header, f.upto)
		}
		w.ticks, d.canceled, d.stranded = f.ticks, f.canceled, f.err != nil
	}
	w.mergeLocked()
	return d
}

func headerAt(h *pb.ResponseHeader, rev int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: h.GetClusterId(), MemberId: h.GetMemberId(), RaftTerm: h.GetRaftTerm(), Revision: rev}
}

// messages returns the responses that carry the revisions in the range [from, to] to a watcher. If
// the range covers the whole batch, the responses share the batch's bytes with all other watchers.
func (b *batch) messages(id, from, to int64) (out []any) {
	if from <= b.first && b.last <= to {
		const watchIDField = 2
		charged := b.charged.Swap(true)
		for _, part := range b.parts {
			m := events{data: mem.BufferSlice{mem.SliceBuffer(part), mem.SliceBuffer(pbwire.AppendInt(nil, watchIDField, id))}}
			if charged {
				m.shared = len(part)
			}
			out = append(out, m)
		}
		return out
	}
	var last *pb.WatchResponse
	for _, part := range b.parts {
		r := new(pb.WatchResponse)
		_ = proto.Unmarshal(part, r) // cannot fail: the feed has already decoded these bytes
		r.Events = slices.DeleteFunc(r.Events, func(e *mvccpb.Event) bool { return e.Kv.GetModRevision() < from || e.Kv.GetModRevision() > to })
		if len(r.Events) > 0 {
			r.WatchId, r.Header = id, headerAt(r.Header, min(to, b.last))
			out, last = append(out, r), r
		}
	}
	if last != nil {
		last.Fragment = false
	}
	return out
}
