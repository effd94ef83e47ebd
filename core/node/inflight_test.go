package node

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3"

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
		if from == 2 && e.Msg.kind == msgForward {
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
