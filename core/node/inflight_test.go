package node

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// retained returns the number and the size of the requests that a member is tracking.
func retained(s *Stepper) (requests, bytes int) {
	requests = len(s.proposals.inflight) + len(s.proposals.held) + len(s.reads.next) + len(s.reads.unconfirmed) + len(s.reads.ready)
	requests += len(s.leases.waiting) + len(s.leases.requests) + len(s.leases.parked)
	for _, b := range s.reads.ready {
		requests += len(b.tickets)
	}
	for _, b := range slices.AppendSeq(slices.Clone(s.proposals.held), maps.Values(s.proposals.inflight)) {
		bytes += len(b.Data)
	}
	return requests, bytes
}

const callerTimeout = 2 * time.Second

func (c *trio) read(at uint64) uint64 {
	id := c.nextID()
	c.steps[at].Read(id, c.now+callerTimeout)
	return id
}

func (c *trio) remove(at, member uint64) uint64 { return c.change(at, membership.Remove, member) }

// A follower may receive messages from its leader but be unable to send any. It then stays in the
// same term, so there is no leader change that would make its lost requests fail. The requests must
// time out with an unknown outcome.
func TestRequestsLostWithinATermAreDroppedAtDeadline(t *testing.T) {
	c := newTrio(t)
	var lost []frame
	var seqs []uint64
	c.sent = func(from uint64, e Envelope) {
		if from == 2 && e.Msg.kind == msgForwardInTerm {
			seqs = append(seqs, e.Msg.seq)
			lost = append(lost, frame{2, 1, encodedMessage(t, &e.Msg)})
		}
	}
	c.cut[[2]uint64{2, 1}] = true
	term := c.steps[2].Term()
	var puts, reads []uint64
	for range 300 {
		puts = append(puts, c.putBy(c.now+callerTimeout, 2, putBody(t, fmt.Sprint(c.now))))
		reads = append(reads, c.read(2))
		c.remove(2, 3)
		c.tick()
		if requests, bytes := retained(c.steps[2]); requests > 3*25 || bytes > 25*64 || bytes != c.steps[2].proposals.retainedBytes {
			t.Fatalf("after %v: %d requests and %d bytes are kept", c.now, requests, bytes)
		}
	}
	if s := c.steps[2]; s.Leader() != 1 || s.Term() != term {
		t.Fatalf("member 2 follows %d in term %d, want member 1 in %d", s.Leader(), s.Term(), term)
	}
	for _, id := range puts {
		if d, completed := c.done[id]; completed {
			t.Fatalf("put %d, which was sent, completed with %v", id, d.Err)
		}
	}
	for _, id := range reads[:len(reads)-25] {
		if d := c.done[id]; !errors.Is(d.Err, ErrTimeout) {
			t.Fatalf("read %d completed with %v, want ErrTimeout", id, d.Err)
		}
	}

	// A frame that is delivered after a long delay is still applied, and its caller gets the
	// result.
	c.cut = nil
	c.wire = append(c.wire, lost[0])
	c.settle()
	if res, ok := c.results[puts[0]]; !ok || res.Err != nil {
		t.Fatalf("the put that came late: %+v, %t", res, ok)
	}
	// A rejection that arrives after a long delay must be ignored.
	c.wire = append(c.wire, frame{1, 2, encodedMessage(t, &Message{kind: msgForwardReply, content: &content{seq: seqs[1], code: refusedBusy}})})
	c.settle()
	if d, completed := c.done[puts[1]]; completed {
		t.Fatalf("an abandoned put completed with %v", d.Err)
	}
	for range 30 {
		c.tick()
	}
	id, ticket := c.put(2, putBody(t, "after")), c.read(2)
	c.settle()
	if res, ok := c.results[id]; !ok || res.Err != nil {
		t.Errorf("a put afterwards: %+v, %t, %+v", res, ok, c.done[id])
	}
	if d, ok := c.done[ticket]; !ok || d.Err != nil {
		t.Errorf("a read afterwards: %+v, %t", d, ok)
	}
	if requests, _ := retained(c.steps[2]); requests != 0 {
		t.Errorf("%d requests are kept in the end", requests)
	}
}

// A follower without a connection to its leader knows that its requests were not sent.
func TestUnsentProposalsAreRetriedAndAppliedOnce(t *testing.T) {
	c := newTrio(t)
	first := c.put(1, putBody(t, "first"))
	c.settle()
	down := true
	c.down = func(from, to uint64) bool { return down && from == 2 && to == 1 }
	var puts []uint64
	for n := range 5 {
		puts = append(puts, c.putBy(c.now+callerTimeout, 2, putBody(t, fmt.Sprint(n))))
		c.tick()
	}
	change, renewal := c.remove(2, 3), c.nextID()
	c.steps[2].Renew(renewal, 7)
	c.settle()
	if d := c.done[change]; !errors.Is(d.Err, ErrNoLeader) {
		t.Errorf("an unsent change returned %v, want ErrNoLeader", d.Err)
	}
	for _, id := range puts {
		if d, completed := c.done[id]; completed {
			t.Errorf("put %d, which waits, completed with %v", id, d.Err)
		}
	}
	// A request arrives just as the connection comes up.
	down = false
	puts = append(puts, c.putBy(c.now+callerTimeout, 2, putBody(t, "last")))
	c.settle()
	c.tick()
	// A request arrives between a failed send and a successful one.
	tries := 0
	c.down = func(from, to uint64) bool {
		if from == 2 && to == 1 {
			tries++
		}
		return tries == 1
	}
	puts = append(puts, c.putBy(c.now+callerTimeout, 2, putBody(t, "one")), c.putBy(c.now+callerTimeout, 2, putBody(t, "two")))
	c.settle()
	c.tick()
	for _, id := range puts {
		if c.results[id].Rev == 0 {
			t.Errorf("put %d was not executed; it completed with %v", id, c.done[id].Err)
		}
	}
	if n := c.views[1].KV.Rev() - c.results[first].Rev; n != int64(len(puts)) {
		t.Errorf("%d puts were executed %d times", len(puts), n)
	}
	if d, completed := c.done[renewal]; !completed || !errors.Is(d.Err, ErrLeaseNotFound) {
		t.Errorf("the renewal returned %v, %t; want the leader's answer", d.Err, completed)
	}
	if requests, _ := retained(c.steps[2]); requests != 0 || c.steps[2].proposals.retainedBytes != 0 {
		t.Errorf("%d requests and %d bytes are kept in the end", requests, c.steps[2].proposals.retainedBytes)
	}
}

func TestOverdueUnsentProposalsAreNeverApplied(t *testing.T) {
	c := newTrio(t)
	down := true
	c.down = func(from, to uint64) bool { return down && from == 2 && to == 1 }
	var puts []uint64
	for range 100 {
		puts = append(puts, c.putBy(c.now+callerTimeout, 2, putBody(t, "k")))
		c.tick()
		if requests, bytes := retained(c.steps[2]); requests > 25 || bytes != c.steps[2].proposals.retainedBytes {
			t.Fatalf("after %v: %d requests and %d bytes are kept", c.now, requests, bytes)
		}
	}
	down = false
	for range 30 {
		c.tick()
	}
	const inTime = 81 // first request whose deadline is after the reconnection
	for n, id := range puts {
		res, executed := c.results[id]
		if d, completed := c.done[id]; executed != (n >= inTime) || completed == executed || res.Err != nil || completed && !errors.Is(d.Err, ErrNoLeader) {
			t.Errorf("put %d has the result %+v, %t, and completed with %v, %t", n, res, executed, d.Err, completed)
		}
	}
}

func TestReadsWithoutLeaderAreDroppedAtDeadline(t *testing.T) {
	c := newTrio(t)
	for _, other := range []uint64{1, 3} {
		c.cut[[2]uint64{2, other}], c.cut[[2]uint64{other, 2}] = true, true
	}
	for range 300 {
		ticket := c.read(2)
		for range callerTimeout/(100*time.Millisecond) + 1 {
			c.tick()
		}
		if d := c.done[ticket]; !errors.Is(d.Err, ErrTimeout) {
			t.Fatalf("the read completed with %v, want ErrTimeout", d.Err)
		}
		if requests, _ := retained(c.steps[2]); requests > 0 {
			t.Fatalf("after %v: %d requests are kept", c.now, requests)
		}
	}
	if s := c.steps[2]; s.Leader() != 0 {
		t.Fatalf("member 2 follows %d", s.Leader())
	}
}

// A leader that has stopped applying entries can still confirm its leadership for reads and
// renewals. However, it cannot answer those requests.
func TestRequestsWaitingForApplyAreDroppedAtDeadline(t *testing.T) {
	c := newTrio(t)
	c.tick()
	c.slow = 1
	c.put(2, putBody(t, "k"))
	c.settle()
	var reads, renewals []uint64
	most := int(2 * (leaseRequestTimeout + callerTimeout) / (100 * time.Millisecond))
	for range 3 * most {
		reads = append(reads, c.read(1))
		for _, at := range []uint64{1, 2} {
			id := c.nextID()
			c.steps[at].Renew(id, 7)
			renewals = append(renewals, id)
		}
		c.tick()
		for at, s := range c.steps {
			if requests, _ := retained(s); requests > 6*most {
				t.Fatalf("after %v: member %d keeps %d requests", c.now, at, requests)
			}
		}
	}
	if s := c.steps[1]; s.Role() != raft.StateLeader || len(c.late) == 0 {
		t.Fatalf("member 1 is a %v, and %d tasks wait for its machine", s.Role(), len(c.late))
	}
	for _, id := range append(reads[:most], renewals[:most]...) {
		if d := c.done[id]; !errors.Is(d.Err, ErrTimeout) {
			t.Fatalf("request %d completed with %v, want ErrTimeout", id, d.Err)
		}
	}
}

// appliedTimes returns how often the put of a key was applied on member 2.
func (c *trio) appliedTimes(key string) int64 {
	if r, ok := c.views[2].KV.Get([]byte(key)); ok {
		return r.Decode().Version
	}
	return 0
}

// raisedTrio returns a trio at the latest feature level.
func raisedTrio(t *testing.T, tune ...func(*StepperConfig)) *trio {
	t.Helper()
	c := newGroup(t, 3, tune...)
	c.ticks(2)
	return c
}

func TestAWriteLostWithItsLeaderIsProposedAgainOnlyForAWaitingCaller(t *testing.T) {
	gone := map[uint64]bool{}
	c := raisedTrio(t, func(cfg *StepperConfig) { cfg.Waits = func(id uint64) bool { return !gone[id] } })
	b := NewBatch(64, time.Hour)
	for _, key := range []string{"abandoned", "awaited"} {
		b.Add(&machine.Command{Kind: machine.Put, ID: c.nextID(), Member: 2, Body: putBody(t, key)})
	}
	awaited := b.IDs[1]
	gone[b.IDs[0]] = true

	c.isolate(1)
	c.steps[2].Submit(b)
	own := c.put(1, putBody(t, "own"))
	c.overthrow()

	c.want(awaited, nil)
	c.want(own, ErrNoLeader)
	for key, want := range map[string]int64{"abandoned": 0, "awaited": 1, "own": 0} {
		if got := c.appliedTimes(key); got != want {
			t.Errorf("the %s write was applied %d times, want %d", key, got, want)
		}
	}
}

func TestBelowItsLevelFailoverIsLeftToRaft(t *testing.T) {
	c := raisedTrio(t, func(cfg *StepperConfig) { cfg.Speaks = machine.FailoverSince - 1 })
	c.sent = func(_ uint64, e Envelope) {
		if e.Msg.kind == msgForwardInTerm {
			t.Error("a member sent a message that the last release does not know")
		}
	}
	c.isolate(1)
	lost := c.put(2, putBody(t, "lost"))
	c.steps[2].Gone(1)
	c.steps[3].Gone(1)
	c.ticks(5)
	if l := c.steps[2].Leader(); l != 1 {
		t.Fatalf("member 2 follows %d", l)
	}

	c.overthrow()
	c.want(lost, ErrLeaderChanged)
}

func TestAWriteIsRepeatedAfterItsStreamBreaks(t *testing.T) {
	for name, losing := range map[string][2]uint64{"it was lost": {2, 1}, "it had arrived": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			c := raisedTrio(t)
			c.cut[losing] = true
			first := c.put(2, putBody(t, "first"))
			c.settle()

			c.cut, c.down = nil, func(from, to uint64) bool { return from == 2 && to == 1 }
			c.steps[2].Unreachable(1)
			second := c.put(2, putBody(t, "second"))
			c.ticks(2)
			c.down = func(uint64, uint64) bool { return false }
			c.ticks(2)

			c.want(first, nil)
			c.want(second, nil)
			if c.appliedTimes("first") != 1 || c.results[second].Rev != c.results[first].Rev+1 {
				t.Errorf("got %+v and %+v", c.results[first], c.results[second])
			}
		})
	}
}

// It could undo the newer write, so it is not proposed again.
func TestALostWriteIsRefusedOnceANewerOneIsApplied(t *testing.T) {
	c := raisedTrio(t)
	c.isolate(2)
	first := c.put(2, putBody(t, "first"))
	c.settle()
	c.isolate()

	c.want(c.put(2, putBody(t, "second")), nil)
	c.tick()
	c.want(first, ErrNoLeader)
}

// The process before it may have accepted the first copy.
func TestARestartedLeaderDoesNotRejectARepeatedWrite(t *testing.T) {
	c := raisedTrio(t)
	c.cut[[2]uint64{1, 2}] = true
	id := c.put(2, putBody(t, "k"))
	c.settle()

	c.start(1, numbered(3))
	c.cut = nil
	c.steps[2].Unreachable(1)
	c.tick()
	c.overthrow()

	c.want(id, nil)
	if n := c.appliedTimes("k"); n != 1 {
		t.Errorf("the write was applied %d times", n)
	}
}
