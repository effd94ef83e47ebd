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

	"github.com/musterhq/muster/internal/simbug"
)

// reads is the read barrier: ReadIndex (Ongaro's thesis, 6.4) in batches, one
// confirmation in flight. Tickets that arrive meanwhile join the next batch.
// A confirmation that does not come is asked for again under a fresh id, and
// one that belongs to a leadership that is over is not waited for: raft may
// have dropped it, or may answer it with an index of the past (etcd #20418).
type reads struct {
	next  []ticket    // for the batch after the one in flight
	asked []ticket    // of the batch in flight
	ctx   uint64      // its id, 0 if none
	age   int         // ticks since it was asked
	ready []readBatch // confirmed, until the index is applied; indexes rise

	// early are followers' questions to a leader that may not ask for itself
	// yet; see askNext. Each follower has one batch in flight: the newest counts.
	early map[uint64]*raftpb.Message

	readsConfig
}

// readsConfig is what the read barrier needs of the member around it.
type readsConfig struct {
	self   uint64
	nextID func() uint64
	// mayAsk: there is a leader and, if that is this member, its term's first entry is applied.
	mayAsk func() bool
	// ask has raft confirm a leader under a name, and end tells the outcome of a ticket.
	ask func(name []byte)
	end func(id uint64, err error)
}

type readBatch struct {
	index   uint64
	tickets []ticket
}

// ticket is one read that waits; nobody does after its deadline.
type ticket struct {
	id       uint64
	deadline time.Duration
}

// retryTicks is how long a confirmation may take before it is asked for again.
const retryTicks = 5

func (r *reads) add(t ticket) {
	r.next = append(r.next, t)
	r.askNext()
}

// askNext begins the next batch, if it is time for one.
//
// Invariant: a leader asks only once its term's first entry is applied. Before
// that its commit index may lie behind what was acknowledged earlier, and raft
// does not check this where a single voter is its own quorum.
func (r *reads) askNext() {
	if r.ctx != 0 || len(r.next) == 0 || !r.mayAsk() {
		return
	}
	r.asked, r.next = r.next, r.asked[:0]
	r.askAnew()
}

func (r *reads) askAnew() {
	// The id must be new across restarts too: an answer to this member's former
	// life, still under way, tells an index from before what was acknowledged since.
	r.ctx, r.age = r.nextID(), 0
	if simbug.On(simbug.ReusedReadID) {
		r.ctx = r.ctx%2 + 1
	}
	r.ask(r.name())
}

// name is what raft knows the batch in flight by. It holds the member too: raft
// before 3.7 kept everybody's questions in one map and dropped one of two alike.
func (r *reads) name() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, r.self), r.ctx)
}

// keepEarly keeps a follower's question until takeEarly.
func (r *reads) keepEarly(from uint64, m *raftpb.Message) {
	if r.early == nil {
		r.early = map[uint64]*raftpb.Message{}
	}
	r.early[from] = m
}

// takeEarly gives the questions that came too early, once this leader may answer.
func (r *reads) takeEarly() (questions []*raftpb.Message) {
	for _, from := range slices.Sorted(maps.Keys(r.early)) {
		questions = append(questions, r.early[from])
	}
	r.early = nil
	return questions
}

func (r *reads) tick(now time.Duration) {
	r.dropOverdue(now)
	if r.ctx == 0 {
		return
	}
	if r.age++; r.age >= retryTicks && r.mayAsk() {
		r.askAnew()
	}
}

// dropOverdue ends the reads whose time is up: while no leader answers, or the
// machine stands still, they would pile up. A batch in flight of which none is
// left is asked for no more.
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
	r.asked = slices.DeleteFunc(r.asked, overdue)
	r.next = slices.DeleteFunc(r.next, overdue)
	if r.ctx != 0 && len(r.asked) == 0 {
		r.ctx = 0
		r.askNext()
	}
}

// leaderChanged abandons the batch in flight: its tickets go to the front of
// the next one.
func (r *reads) leaderChanged(leads bool) {
	if !leads {
		r.early = nil // their askers ask the new one
	}
	if r.ctx != 0 {
		r.next = append(slices.Clone(r.asked), r.next...)
		r.asked, r.ctx = r.asked[:0], 0
	}
	r.askNext()
}

// confirmed takes raft's answer.
func (r *reads) confirmed(rs raft.ReadState) {
	asked := bytes.Equal(rs.RequestCtx, r.name())
	if simbug.On(simbug.OldReadIndex) {
		asked = true
	}
	if r.ctx == 0 || !asked {
		return // an answer to a question given up
	}
	r.ready = append(r.ready, readBatch{rs.Index, slices.Clone(r.asked)})
	r.asked, r.ctx = r.asked[:0], 0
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

// Read joins the read barrier: Done gets a Completion with this id once
// the published view holds everything acknowledged before this call, or
// ErrTimeout if it doesn't by the deadline.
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

// mayAsk reports whether a leader may be asked for a confirmation.
func (s *Stepper) mayAsk() bool { return s.leader != 0 && !s.behindItsTerm() }

// endRead tells a caller, or the renewal that waited for it, how a read ended.
func (s *Stepper) endRead(id uint64, err error) {
	if !s.leases.readEnded(id, err) {
		s.done(Completion{ID: id, Err: err})
	}
}

// releaseReads answers the reads that this member has applied enough for.
func (s *Stepper) releaseReads() {
	if s.reads.release(s.r.AppliedIndex()) {
		s.caughtUp.Store(true)
	}
}

// CaughtUp reports whether a read barrier was passed since this member's start: before
// that its state may lack whatever was acknowledged while it was away, and nobody is to be
// answered from it. From then on it may lag like any follower's.
func (s *Stepper) CaughtUp() bool {
	if simbug.On(simbug.ServeEarly) {
		return true
	}
	return s.caughtUp.Load()
}
