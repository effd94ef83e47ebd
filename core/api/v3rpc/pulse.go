package v3rpc

import (
	"context"
	"fmt"
	"hash/fnv"
	"hash/maphash"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

const (
	// beatSlots is the number of groups into which the streams are divided. Each group gets its beats
	// at another time, after one quorum read.
	beatSlots = 20
	// slotTime is also the longest delay of a notice to an idle stream.
	slotTime = pulse.Interval / beatSlots
	// beatTimeout limits the quorum read. Even a late beat keeps clients from leaving a slow member.
	beatTimeout = 2 * pulse.Interval
)

// pulses sends beats and notices to the watch streams that asked for them; see package pulse. Its
// goroutine runs only while there are such streams.
type pulses struct {
	node    Node
	members atomic.Pointer[membersDigest]

	mu      sync.Mutex // guards the fields below, and those of each pulsed
	slots   [beatSlots]map[*pulsed]struct{}
	due     int64                           // the number of the last slot that was due
	byConn  map[string]map[*pulsed]struct{} // by the client's address
	fresh   map[*pulsed]struct{}            // the streams that have had no beat
	streams int
	stop    context.CancelFunc // ends the goroutine
	running sync.WaitGroup
}

// A pulsed is a stream that receives beats.
type pulsed struct {
	*watch.Stream
	slot     int64
	opened   time.Time
	sharedAt time.Time // when it last got a beat from pulses.share
}

var slotSeed = maphash.MakeSeed()

// add starts the pulse of a stream, and returns a function that ends it. The streams of one
// connection share a slot, so that their beats can share a packet.
func (p *pulses) add(st *watch.Stream) (remove func()) {
	st.Signal(pulse.NoticeID)
	s, conn := &pulsed{Stream: st, opened: time.Now()}, st.Client
	p.mu.Lock()
	defer p.mu.Unlock()
	p.moveLocked(s, int64(maphash.String(slotSeed, st.Client)%beatSlots))
	if p.streams++; p.streams == 1 {
		var ctx context.Context
		ctx, p.stop = context.WithCancel(context.Background())
		p.byConn, p.fresh = map[string]map[*pulsed]struct{}{}, map[*pulsed]struct{}{}
		stamp := p.stamp(p.node.View())
		p.running.Go(func() { p.run(ctx, stamp) })
	}
	if p.byConn[conn] == nil {
		p.byConn[conn] = map[*pulsed]struct{}{}
	}
	p.byConn[conn][s], p.fresh[s] = struct{}{}, struct{}{}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.slots[s.slot], s)
		delete(p.byConn[conn], s)
		delete(p.fresh, s)
		if len(p.byConn[conn]) == 0 {
			delete(p.byConn, conn)
		}
		if p.streams--; p.streams == 0 {
			p.stop()
		}
	}
}

func (p *pulses) moveLocked(s *pulsed, slot int64) {
	delete(p.slots[s.slot], s)
	if p.slots[slot] == nil {
		p.slots[slot] = map[*pulsed]struct{}{}
	}
	s.slot, p.slots[slot][s] = slot, struct{}{}
}

// share sends the beats of a connection now, because a quorum has just confirmed the member for
// another of its streams. Their slot becomes the next one, so that run sends a beat only if the next
// call of share is late.
func (p *pulses) share(conn string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, next := time.Now(), (p.due+1)%beatSlots
	for s := range p.byConn[conn] {
		// Heartbeats may come in quick succession, and all clients of a Unix socket have one address.
		if now.Sub(s.sharedAt) < slotTime {
			return
		}
		s.sharedAt = now
		if s.slot != next {
			p.moveLocked(s, next)
		}
		s.SignalProgress(pulse.BeatID)
	}
}

// appendSlots appends the streams of the slots from first to last, which wrap around. It leaves out
// those that have shared a beat after the given time.
func (p *pulses) appendSlots(streams []*watch.Stream, first, last int64, after time.Time) []*watch.Stream {
	p.mu.Lock()
	defer p.mu.Unlock()
	for slot := max(first, last-beatSlots+1); slot <= last; slot++ {
		for s := range p.slots[slot%beatSlots] {
			if !s.sharedAt.After(after) {
				streams = append(streams, s.Stream)
			}
		}
	}
	return streams
}

// appendFresh appends the new streams. They get a beat before their slot, because it ends their clients'
// outage. A stream's watcher gets one slot's time to arrive first.
func (p *pulses) appendFresh(streams []*watch.Stream) []*watch.Stream {
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.fresh {
		if time.Since(s.opened) >= slotTime {
			streams = append(streams, s.Stream)
			delete(p.fresh, s)
		}
	}
	return streams
}

func (p *pulses) run(ctx context.Context, announced pulse.Stamp) {
	start, tick := time.Now(), time.NewTicker(slotTime)
	defer tick.Stop()
	var streams []*watch.Stream
	for next := int64(0); ; clear(streams) {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if stamp := p.stamp(p.node.View()); !stamp.Same(announced) {
			announced, streams = stamp, p.appendSlots(streams[:0], 0, beatSlots-1, time.Now())
			inBatches(streams, func(st *watch.Stream) { st.Signal(pulse.NoticeID) })
			clear(streams)
		}
		// The slots of dropped ticks, and those whose quorum read failed, are served now.
		due := int64((time.Since(start)+slotTime/2)/slotTime) - 1
		p.mu.Lock()
		p.due = due
		p.mu.Unlock()
		streams = p.appendFresh(p.appendSlots(streams[:0], next, due, time.Now().Add(-pulse.Interval/2)))
		if len(streams) > 0 && !p.confirm(ctx) {
			continue
		}
		inBatches(streams, func(st *watch.Stream) { st.SignalProgress(pulse.BeatID) })
		next = due + 1
	}
}

// inBatches wakes a few streams at a time. Thousands of woken goroutines would delay raft.
func inBatches(streams []*watch.Stream, wake func(*watch.Stream)) {
	const batchSize = 32
	for i, st := range streams {
		wake(st)
		if (i+1)%batchSize == 0 {
			runtime.Gosched()
		}
	}
}

// confirm reports whether the member could now serve a linearizable read.
func (p *pulses) confirm(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, beatTimeout)
	defer cancel()
	return p.node.ReadBarrier(ctx) == nil && !p.node.View().HasAlarm(pb.AlarmType_CORRUPT)
}

// A membersDigest caches the digest of a member list.
type membersDigest struct {
	of  []membership.Member
	sum uint64
}

func (p *pulses) stamp(v *machine.View) pulse.Stamp {
	s := pulse.Stamp{Index: v.Index, AuthEnabled: v.Auth.Enabled, AuthRevision: v.Auth.Revision}
	if trust := v.Auth.Trust(); trust != nil {
		s.Generation = trust.Generation
	}
	d := p.members.Load()
	if d == nil || !slices.EqualFunc(d.of, v.Members, sameAddresses) {
		h := fnv.New64a()
		for _, m := range v.Members {
			fmt.Fprintf(h, "%x %t %q %q\n", m.ID, m.IsLearner, m.PeerURLs, m.ClientURLs)
		}
		d = &membersDigest{v.Members, h.Sum64()}
		p.members.Store(d)
	}
	s.Members = d.sum
	return s
}

func sameAddresses(a, b membership.Member) bool {
	return a.ID == b.ID && a.IsLearner == b.IsLearner && slices.Equal(a.PeerURLs, b.PeerURLs) && slices.Equal(a.ClientURLs, b.ClientURLs)
}

// wantsPulse reports whether the stream of ctx asked for beats, and its caller is accepted. Clients
// take a beat as proof of the latter.
func (s *WatchServer) wantsPulse(ctx context.Context) bool {
	if s.pulses == nil || !slices.Contains(metadata.ValueFromIncomingContext(ctx, pulse.Key), pulse.Version) {
		return false
	}
	if !s.cfg.View().Auth.Enabled {
		return true
	}
	awaitCaller(ctx)
	_, err := permit(ctx, s.cfg.View())
	return err == nil
}

// A pulseSender adds stamps to one stream. Only the stream's sending goroutine uses it.
type pulseSender struct {
	server *WatchServer
	stream pb.Watch_WatchServer
	sent   pulse.Stamp
	// lostEvents is set once a watcher's events were dropped because it lost its permission. A beat
	// that was already queued would claim that they had been delivered.
	lostEvents bool
}

// before must be called with each response that was taken from the stream's queue, and with a view
// that was read afterwards. It sends a notice if the stamp has changed. It reports whether r was a
// beat or a notice, and so needs no further handling.
func (p *pulseSender) before(r *watch.Response, v *machine.View) (handled bool, err error) {
	stamp := p.server.pulses.stamp(v)
	id, rev := r.WatchID, r.Rev
	handled = (id == pulse.BeatID || id == pulse.NoticeID) && r.Events == nil && !r.Created && !r.Canceled
	if !handled || id != pulse.BeatID || p.lostEvents {
		if stamp.Same(p.sent) {
			return handled, nil
		}
		id, rev = pulse.NoticeID, v.KV.Rev()
	}
	p.sent = stamp
	reply := watchReply{id: &p.server.id, term: p.server.cfg.Term(), Response: &watch.Response{WatchID: id, Rev: rev}}
	m := new(encoded)
	return handled, p.stream.SendMsg(m.setBytes(stamp.Append(reply.appendFields(m.inline[:0]))))
}
