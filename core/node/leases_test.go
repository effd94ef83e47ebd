package node

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/overload"
)

// keepAlive keeps renewing a lease through the member with the ID "at", for the duration "long".
// Like real clients, it renews the lease after each third of the TTL. A failed renewal fails the
// test.
func (c *trio) keepAlive(at uint64, lease int64, ttl, long time.Duration) {
	c.t.Helper()
	ticket, next := uint64(0), c.now
	for end := c.now + long; c.now < end; c.tick() {
		if d, answered := c.done[ticket]; answered && d.Err != nil {
			c.t.Fatalf("at %v: the renewal returned %v", c.now, d.Err)
		} else if (ticket == 0 || answered) && c.now >= next {
			ticket, next = c.renew(at, lease), c.now+ttl/3
			c.settle()
		}
	}
}

func (c *trio) wantLease(id int64) {
	c.t.Helper()
	for at, v := range c.views {
		if _, ok := v.Leases.Lookup(id); !ok {
			c.t.Errorf("at %v: member %d has lost lease %d", c.now, at, id)
		}
	}
}

// If a renewal or its response is lost, the member resends the renewal while the client is still
// waiting.
func TestLostRenewalIsResentPromptly(t *testing.T) {
	for kind, what := range map[messageKind]string{msgRenew: "question", msgRenewReply: "answer"} {
		t.Run(what, func(t *testing.T) {
			c := newTrio(t)
			c.tick()
			c.grant(7, 60)
			down, lost := true, 0
			c.down = func(from, to uint64) bool { return down }
			c.lose = func(_ uint64, e Envelope) bool {
				if e.Msg.kind == kind {
					lost++
				}
				return e.Msg.kind == kind && lost == 1
			}
			ticket := c.renew(2, 7)
			c.settle()
			for range 8 { // the first attempts fail for lack of a connection
				c.tick()
			}
			down = false
			for range 10 {
				c.tick()
			}
			if d, answered := c.done[ticket]; !answered || d.Err != nil || d.Lease.ttl != 60 {
				t.Errorf("a second later: %+v, %t", d, answered)
			}
			if lost != 2 {
				t.Errorf("the renewal took %d attempts, want 2", lost)
			}
		})
	}
}

// A large command keeps the leader's applier busy for longer than the TTL. Renewals wait for the
// applier, so the lease must not expire during that time.
func TestALeaseLivesWhileItsRenewalWaitsForTheMachine(t *testing.T) {
	c := newTrio(t)
	c.tick()
	c.grant(7, 2)
	c.grant(8, 2) // never renewed
	c.slow = 1
	c.put(1, putBody(t, "large"))
	c.settle()
	c.keepAlive(2, 7, 2*time.Second, 8*time.Second)
	late := c.late
	c.slow, c.late = 0, nil
	for _, task := range late {
		c.apply(1, task)
	}
	c.settle()
	c.keepAlive(2, 7, 2*time.Second, 5*time.Second)
	c.wantLease(7)
	if _, ok := c.views[2].Leases.Lookup(8); ok {
		t.Error("an unrenewed lease did not expire")
	}
}

func TestLeaseClockStopsWhileClientsWaitToConnect(t *testing.T) {
	waiting := overload.Sample{Handshakes: overload.Hosts}
	c := newGroup(t, 3, func(cfg *StepperConfig) { cfg.Load = func() overload.Sample { return waiting } })
	c.tick()
	c.grant(7, 3)
	for range 100 {
		c.tick()
	}
	waiting.Handshakes = 0
	for end := c.now + overload.Linger; c.now < end; {
		c.tick()
	}
	for range 25 {
		c.tick()
	}
	c.wantLease(7)
	for range 10 {
		c.tick()
	}
	if _, ok := c.views[1].Leases.Lookup(7); ok {
		t.Error("the lease did not expire")
	}
}

// A paused process receives no renewals, so the pause must not count against a lease. After the
// pause, a lease that is not renewed must still expire on time.
func TestLeaseClockStopsWhileLeaderIsPaused(t *testing.T) {
	c := newTrio(t)
	c.tick()
	c.grant(7, 3)
	for range 20 {
		c.tick()
	}
	c.now += 800 * time.Millisecond // Advance the clock without delivering any messages.
	for range 3 {
		c.now += 1100 * time.Millisecond
		c.tick()
	}
	c.wantLease(7)
	for range 50 {
		c.tick()
	}
	if _, ok := c.views[1].Leases.Lookup(7); ok {
		t.Error("the lease did not expire")
	}
}

func TestLeaderWithHungDiskTransfers(t *testing.T) {
	c := newTrio(t)
	c.tick()
	c.grant(7, 3)
	c.hung[1] = true
	c.put(1, putBody(t, "never acknowledged here"))
	c.settle()
	c.keepAlive(2, 7, 3*time.Second, 12*time.Second)
	c.views[1] = c.views[2] // the hung member's view is stale
	c.wantLease(7)
	if l := c.steps[2].Leader(); l == 1 || l == 0 {
		t.Errorf("after %v member %d leads", c.now, l)
	}
	id := c.put(3, putBody(t, "after"))
	c.settle()
	if res, ok := c.results[id]; !ok || res.Err != nil {
		t.Errorf("a put at a healthy member: %+v, %t", res, ok)
	}
}

// A leadership transfer would not help if all disks hang or the other members are down.
func TestLeaderWithHungDiskStaysWithoutHealthyMajority(t *testing.T) {
	c := newTrio(t)
	c.tick()
	c.hung[1] = true
	for _, from := range []uint64{1, 3} {
		c.cut[[2]uint64{from, 4 - from}] = true // disconnect member 3 from the leader
	}
	c.put(1, putBody(t, "k"))
	c.settle()
	term := c.steps[1].Term()
	for range 8 { // until the leader notices that it has lost its quorum
		c.tick()
	}
	for range 20 {
		c.tick()
		if c.steps[1].Role() != raft.StateLeader || !c.steps[1].r.AcceptsProposals() {
			t.Fatalf("at %v: transfers leadership in term %d, where the next leader would have no quorum", c.now, term)
		}
	}
}

// Leadership is transferred while all members accept writes. Each write must succeed and be applied
// once.
func TestWritesWaitDuringLeadershipTransfer(t *testing.T) {
	c := newTrio(t)
	c.tick()
	for round := range 10 {
		from := c.steps[1].Leader()
		to := from%3 + 1
		var puts []uint64
		before := c.views[from].KV.Rev()
		write := func() {
			for at := range uint64(3) {
				puts = append(puts, c.putBy(c.now+callerTimeout, at+1, putBody(t, fmt.Sprint(round))))
			}
		}
		write()
		c.steps[from].TransferLeader(to)
		write()
		for range 12 { // each iteration advances every message by one hop
			c.hop()
			write()
		}
		c.settle()
		for range 3 {
			c.tick()
		}
		if l := c.steps[from].Leader(); l != to {
			t.Fatalf("member %d leads, want %d", l, to)
		}
		for _, id := range puts {
			if d, told := c.done[id]; told || c.results[id].Rev == 0 {
				t.Errorf("round %d: put %d completed with %v", round, id, d.Err)
			}
		}
		if n := c.views[to].KV.Rev() - before; n != int64(len(puts)) {
			t.Errorf("round %d: %d puts were executed %d times", round, len(puts), n)
		}
	}
	if h := c.hashes(); len(h) != 1 {
		t.Errorf("the members differ: %x", h)
	}
}

// A write that waits for a stalled leadership transfer fails at its deadline.
func TestWriteHeldByTransferTimesOut(t *testing.T) {
	c := newTrio(t)
	c.tick()
	c.cut[[2]uint64{1, 3}] = true // the target never gets MsgTimeoutNow
	c.put(1, putBody(t, "makes 3 lag"))
	c.settle()
	c.steps[1].TransferLeader(3)
	short, long := c.putBy(c.now+300*time.Millisecond, 1, putBody(t, "a")), c.putBy(c.now+callerTimeout, 2, putBody(t, "b"))
	c.settle()
	for range 20 {
		c.tick()
	}
	if d := c.done[short]; !errors.Is(d.Err, ErrNoLeader) {
		t.Errorf("an overdue put returned %v, want ErrNoLeader", d.Err)
	}
	if res, ok := c.results[long]; !ok || res.Err != nil {
		t.Errorf("put held until the transfer was aborted: %+v, %t, completed with %v", res, ok, c.done[long].Err)
	}
}
