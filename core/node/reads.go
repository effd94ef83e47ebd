package node

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/simbug"
)

// The reads type implements the read barrier with batched ReadIndex requests (Ongaro's thesis,
// section 6.4). One request is in flight at a time, and reads that arrive meanwhile join the next
// batch. An unanswered request is resent with a new ID, because raft may answer a repeated ID with
// a stale index (etcd #20418). The answer to any of these requests confirms the batch, so that reads
// succeed even if every answer is late. After a leader change, only a new request counts.
type reads struct {
	next        []ticket // reads waiting for the next batch
	unconfirmed []ticket // reads of the batch in flight
	sent        []uint64 // IDs of the requests for that batch; empty if none is in flight
	age         int      // ticks since the latest request was sent
	// Confirmed reads that wait for their index to be applied, in index order.
	ready   []readBatch
	highest uint64 // the highest confirmed index

	// deferred holds the followers' MsgReadIndex requests until this leader is allowed to confirm
	// reads (see sendNext). Only the latest request of each follower is kept, because a follower
	// has just one in flight at a time.
	deferred map[uint64]*raftpb.Message

	readsConfig
}

// readsConfig holds the dependencies of the read barrier.
type readsConfig struct {
	self   uint64
	nextID func() uint64
	// canRequest reports whether there is a leader that can confirm reads.
	canRequest func() bool
	// The function readIndex starts a ReadIndex request, and the function end reports the outcome
	// of a pending read.
	readIndex func(name []byte)
	end       func(id uint64, err error)
}

type readBatch struct {
	index   uint64
	tickets []ticket
}

// A ticket is a pending read.
type ticket struct {
	id       uint64
	deadline time.Duration
}

// retryTicks is how long a ReadIndex request may take before it is resent.
const retryTicks = 5

func (r *reads) add(t ticket) {
	r.next = append(r.next, t)
	r.sendNext()
}

// sendNext starts the next batch of reads if none is in flight.
//
// Invariant: a leader sends a read index request only after it has applied the first entry of its
// term. Until then, its commit index may not cover all acknowledged writes. Raft skips its own
// check for this when there is a single voter.
func (r *reads) sendNext() {
	if len(r.sent) > 0 || len(r.next) == 0 || !r.canRequest() {
		return
	}
	r.unconfirmed, r.next = r.next, r.unconfirmed[:0]
	r.sendRequest()
}

func (r *reads) sendRequest() {
	// The ID must be unique across restarts, or a delayed response could supply a stale index.
	id := r.nextID()
	if simbug.On(simbug.ReusedReadID) {
		id = id%2 + 1
	}
	r.sent, r.age = append(r.sent, id), 0
	r.readIndex(r.requestCtx(id))
}

// requestCtx returns the raft context of a request. It includes the member ID, because raft before
// 3.7 kept all members' requests in one map and dropped duplicates.
func (r *reads) requestCtx(id uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 0, 16), r.self), id)
}

// deferRequest stores a follower's read request until takeDeferred collects it.
func (r *reads) deferRequest(from uint64, m *raftpb.Message) {
	if r.deferred == nil {
		r.deferred = map[uint64]*raftpb.Message{}
	}
	r.deferred[from] = m
}

// takeDeferred removes and returns the deferred requests.
func (r *reads) takeDeferred() (requests []*raftpb.Message) {
	for _, from := range slices.Sorted(maps.Keys(r.deferred)) {
		requests = append(requests, r.deferred[from])
	}
	r.deferred = nil
	return requests
}

func (r *reads) tick(now time.Duration) {
	r.dropOverdue(now)
	if len(r.sent) == 0 {
		return
	}
	if r.age++; r.age >= retryTicks && r.canRequest() {
		r.sendRequest()
	}
}

// dropOverdue fails the reads whose deadline has passed. They would otherwise accumulate while
// there is no leader, or while the applier is stalled. If no reads are left waiting for the
// ReadIndex request in flight, that request is abandoned.
func (r *reads) dropOverdue(now time.Duration) {
	overdue := func(t ticket) bool {
		late := t.deadline < now
		if late {
			r.end(t.id, ErrTimeout)
		}
		return late
	}
	for i := range r.ready {
		r.ready[i].tickets = slices.DeleteFunc(r.ready[i].tickets, overdue)
	}
	r.ready = slices.DeleteFunc(r.ready, func(b readBatch) bool { return len(b.tickets) == 0 })
	r.unconfirmed = slices.DeleteFunc(r.unconfirmed, overdue)
	r.next = slices.DeleteFunc(r.next, overdue)
	if len(r.sent) > 0 && len(r.unconfirmed) == 0 {
		r.sent = r.sent[:0]
		r.sendNext()
	}
}

// leaderChanged abandons the request in flight and moves its reads to the front of the next batch.
func (r *reads) leaderChanged(leads bool) {
	if !leads {
		r.deferred = nil // the followers will resend to the new leader
	}
	if len(r.sent) > 0 {
		r.next = append(slices.Clone(r.unconfirmed), r.next...)
		r.unconfirmed, r.sent = r.unconfirmed[:0], r.sent[:0]
	}
	r.sendNext()
}

// confirm handles a ReadState from raft.
func (r *reads) confirm(rs raft.ReadState) {
	matches := slices.ContainsFunc(r.sent, func(id uint64) bool { return bytes.Equal(rs.RequestCtx, r.requestCtx(id)) })
	if simbug.On(simbug.OldReadIndex) {
		matches = true
	}
	if len(r.sent) == 0 || !matches {
		return // a response to an abandoned request
	}
	r.highest = max(r.highest, rs.Index)
	r.ready = append(r.ready, readBatch{rs.Index, slices.Clone(r.unconfirmed)})
	r.unconfirmed, r.sent = r.unconfirmed[:0], r.sent[:0]
}

// release ends the reads whose index has been applied, and reports whether there were any.
func (r *reads) release(applied uint64) bool {
	if simbug.On(simbug.ReadUnapplied) {
		applied = math.MaxUint64
	}
	n := 0
	for n < len(r.ready) && r.ready[n].index <= applied {
		for _, t := range r.ready[n].tickets {
			r.end(t.id, nil)
		}
		n++
	}
	r.ready = r.ready[n:]
	return n > 0
}

// Read starts a read barrier. Once the published view reflects every write that was acknowledged
// before the call, the Stepper emits a Completion with the given id. If the deadline passes first,
// the Completion carries ErrTimeout.
func (s *Stepper) Read(id uint64, deadline time.Duration) {
	if simbug.On(simbug.NoReadBarrier) {
		s.endRead(id, nil)
		return
	}
	if simbug.On(simbug.LearnerReads) && slices.Contains(s.cfg.View().ConfState.GetLearners(), s.cfg.ID) {
		s.done(Completion{ID: id})
		return
	}
	s.reads.add(ticket{id, deadline})
}

// canRequestRead reports whether a ReadIndex request may be sent.
func (s *Stepper) canRequestRead() bool {
	return s.leader != 0 && !s.isBelowFloor() && !s.isLeaderNotReady()
}

// endRead reports the outcome of a read to its waiter, which is a lease renewal or a caller of
// Read.
func (s *Stepper) endRead(id uint64, err error) {
	if !s.leases.readEnded(id, err) {
		s.done(Completion{ID: id, Err: err})
	}
}

// releaseReads completes the confirmed reads whose index has been applied.
func (s *Stepper) releaseReads() {
	if s.reads.release(s.r.AppliedIndex()) {
		s.caughtUp.Store(true)
	}
}

// CaughtUp reports whether a read barrier has succeeded since this member started. Until then the
// member's state may lack the writes acknowledged while it was down, and must not be shown to
// clients. Afterwards the state may still lag, as on any follower.
func (s *Stepper) CaughtUp() bool {
	if simbug.On(simbug.ServeEarly) {
		return true
	}
	return s.caughtUp.Load()
}
