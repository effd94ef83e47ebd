package node

import (
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// withLease returns a three-member cluster that has just granted lease 7.
func withLease(t *testing.T, ttl int64) *trio {
	t.Helper()
	c := newGroup(t, 3, keepingAll)
	c.ticks(3)
	c.grant(7, ttl)
	return c
}

// endsAfter checks that a lease expires after exactly the given number of ticks.
func (c *trio) endsAfter(id int64, ticks int) {
	c.t.Helper()
	c.ticks(ticks - 1)
	c.wantLease(id)
	c.tick()
	if _, ok := c.views[1].Leases.Lookup(id); ok {
		c.t.Fatalf("at %v lease %d has not expired", c.now, id)
	}
}

func TestUnansweredRenewalBacksOffForTenSeconds(t *testing.T) {
	// Each item is a renewal attempt, written as recipient@tick.
	const undisturbed, restarted = "1@0 1@5 1@15 1@35 1@75 ", "1@0 1@5 1@15 1@21 1@26 1@36 1@56 1@96 "
	unsent := func(to uint64) func(*trio, uint64) {
		return func(c *trio, ticket uint64) {
			c.steps[2].Unsent(&Envelope{to, Message{kind: msgRenew, content: &content{seq: ticket}}})
		}
	}
	reply := func(from uint64, code replyCode) func(*trio, uint64) {
		return func(c *trio, ticket uint64) {
			c.steps[2].Receive(from, &Message{kind: msgRenewReply, content: &content{seq: ticket, code: code}})
		}
	}
	for name, tc := range map[string]struct {
		atTick20 func(c *trio, ticket uint64)
		want     string
	}{
		"the leader was unreachable": {func(c *trio, _ uint64) { c.steps[2].Unreachable(1) }, restarted},
		"another was unreachable":    {func(c *trio, _ uint64) { c.steps[2].Unreachable(3) }, undisturbed},
		"not sent to the leader":     {unsent(1), restarted},
		"not sent to another":        {unsent(3), undisturbed},
		"the leader refuses":         {reply(1, refusedNoLeader), restarted},
		"another answers":            {reply(3, accepted), undisturbed},
		"another leads":              {func(c *trio, _ uint64) { c.elect(3) }, "1@0 1@5 1@15 3@20 3@25 3@35 3@55 3@95 "},
	} {
		t.Run(name, func(t *testing.T) {
			c := withLease(t, 60)
			got, began := "", c.now
			c.lose = func(_ uint64, e Envelope) bool {
				if e.Msg.kind == msgRenew {
					got += fmt.Sprintf("%d@%d ", e.To, (c.now-began)/oneTick)
				}
				return e.Msg.kind == msgRenew
			}
			ticket := c.renew(2, 7)
			c.settle()
			c.ticks(20)
			tc.atTick20(c, ticket)
			c.ticks(80)
			c.want(ticket, errNotYet)
			c.tick()
			c.want(ticket, ErrTimeout)
			if n, _ := retained(c.steps[2]); got != tc.want || n > 0 {
				t.Errorf("sent %s, want %s; %d are pending", got, tc.want, n)
			}
		})
	}
}

func TestAMemberThatBecomesLeaderAnswersItsOwnRenewalOnce(t *testing.T) {
	c := withLease(t, 60)
	c.lose = func(_ uint64, e Envelope) bool { return e.Msg.kind == msgRenew }
	ticket := c.renew(2, 7)
	c.elect(2)
	c.want(ticket, nil)
	c.ticks(10)
	if c.steps[2].leases.renewed != 1 {
		t.Errorf("the lease was renewed %d times", c.steps[2].leases.renewed)
	}
}

func TestAFollowerRefusesAnotherMembersRenewalAtOnce(t *testing.T) {
	s := withLease(t, 60).steps[2]
	s.Receive(3, &Message{kind: msgRenew, content: &content{seq: 9, lease: leaseCall{id: 7}}})
	if sent := s.Take().Send; len(sent) != 1 || sent[0].To != 3 || sent[0].Msg.code != refusedNoLeader {
		t.Errorf("the member sent %+v", sent)
	}
}

func TestPartitionedLeaderDoesNotAnswerRenewals(t *testing.T) {
	c := withLease(t, 60)
	c.ticks(110)
	c.isolate(1)
	renewal, peek := c.renew(1, 7), c.nextID()
	c.steps[1].Remaining(peek, 7)
	c.want(renewal, errNotYet)
	c.want(peek, errNotYet)
	c.overthrow()
	c.want(renewal, nil)
	c.want(peek, nil)
	if n := c.steps[2].leases.renewed + c.steps[3].leases.renewed; n != 1 {
		t.Errorf("the next leader renewed it %d times", n)
	}
}

func TestARenewalThatIsNeverConfirmedTimesOut(t *testing.T) {
	for name, trouble := range map[string]func(*trio){
		"applying is stalled": func(c *trio) { c.slow = 1; c.propose(machine.Noop, nil) },
		"no leader":           func(c *trio) { c.isolate(1) },
	} {
		t.Run(name, func(t *testing.T) {
			c := withLease(t, 2)
			trouble(c)
			ticket := c.renew(1, 7)
			c.ticks(100)
			c.want(ticket, errNotYet)
			c.tick()
			c.want(ticket, ErrTimeout)
		})
	}
}

func TestTheLeasesClockStopsOnceARenewalHasWaitedForAnElectionTimeOut(t *testing.T) {
	c := withLease(t, 2)
	c.ticks(15)
	c.grant(8, 2)
	c.slow = 1
	c.propose(machine.Noop, nil)
	ticket := c.renew(2, 7)
	c.settle()
	c.ticks(30) // only ten of these ticks count against the lease
	c.now += 2 * time.Second
	c.tick() // after the 2 s pause, the lease gets ten more ticks, although a renewal is pending
	c.wake()
	c.want(ticket, nil)
	c.endsAfter(8, 20)
}

func TestARenewalWaitsForTheOutcomeOfAnExpiryInTheLog(t *testing.T) {
	for _, committed := range []bool{true, false} {
		c := withLease(t, 2)
		c.grant(8, 600) // the leader still has to write this lease's remaining TTL to the log
		c.ticks(19)
		c.drop(raftpb.MessageType_MsgApp)
		c.tick()
		ticket := c.renew(1, 7)
		c.want(ticket, errNotYet)
		if committed {
			c.isolate()
			c.tick()
			c.want(ticket, ErrLeaseNotFound)
			continue
		}
		c.overthrow()
		c.want(ticket, nil)
		if l := c.steps[1].leases; l.proposing() || len(l.pendingExpiries)+len(l.parked) > 0 {
			t.Error("the former leader still waits for its proposal")
		}
		c.elect(1)
		c.endsAfter(7, 30)
	}
}

// A leader drops proposals during a leadership transfer. This test makes no writes, so only a tick
// can retry the dropped proposals.
func TestLeaseProposalsResumeAfterFailedTransfer(t *testing.T) {
	stall := func(c *trio, after int) *trio {
		c.ticks(after)
		c.drop(raftpb.MessageType_MsgTimeoutNow)
		c.steps[1].TransferLeader(2)
		return c
	}
	t.Run("an expiry", func(t *testing.T) { stall(withLease(t, 2), 15).endsAfter(7, 10) })
	t.Run("a remaining time", func(t *testing.T) {
		c := stall(withLease(t, 60), 15)
		c.ticks(25)
		if l, _ := c.views[2].Leases.Lookup(7); l.Remaining != 56 {
			t.Errorf("got %+v, want 56 s left", l)
		}
	})
	t.Run("a renewal that has to clear one", func(t *testing.T) {
		c := newGroup(t, 3, func(c *StepperConfig) { c.Leases.CheckpointInterval = 10 * time.Second })
		c.grant(7, 60)
		ticket := stall(c, 135).renew(1, 7)
		c.want(ticket, errNotYet)
		c.ticks(11)
		c.want(ticket, nil)
	})
}

func TestRenewalsThatWaitForTheSameEntryProposeItOnce(t *testing.T) {
	for name, ttl := range map[string]int64{"suspect": 2, "with a remaining time": 60} {
		t.Run(name, func(t *testing.T) {
			c := withLease(t, ttl)
			c.steps[1].nextUpkeep = time.Hour
			c.do(machine.Put, &pb.PutRequest{Key: []byte("instance/7"), Lease: 7})
			c.ticks(20)
			before := c.views[1].Index
			c.drop(raftpb.MessageType_MsgApp)
			first, second := c.renew(1, 7), c.renew(2, 7)
			c.ticks(4)
			c.want(first, errNotYet)
			c.isolate()
			c.tick()
			c.want(first, nil)
			c.want(second, nil)
			if n := c.views[1].Index - before; n != 1 {
				t.Errorf("the renewals used %d log entries", n)
			}
		})
	}
}

func TestNewLeaderExpiresMoreThanOneLoadBatch(t *testing.T) {
	const n = 10_001
	c := newGroup(t, 2, func(c *StepperConfig) { c.Leases.ExpiryRate = n })
	b := NewBatch(64, time.Hour)
	for id := range int64(n) {
		body, _ := proto.Marshal(&pb.LeaseGrantRequest{ID: id + 1, TTL: 2})
		b.Add(&machine.Command{Kind: machine.LeaseGrant, ID: c.nextID(), Member: 1, Body: body})
	}
	c.steps[1].Submit(b)
	c.tick()
	// Simulate a pause of one minute, during which the lease clock does not advance.
	c.now += time.Minute
	c.tick()
	c.elect(2)
	c.endsAfter(n, 30+n/maxExpiriesPerTick)
}

func TestALeaseLivesWhileItsRenewalWaitsForALogEntry(t *testing.T) {
	c := withLease(t, 3)
	// Long enough for the leader to log the remaining TTL, which the renewal must then reset.
	c.ticks(28)
	c.drop(raftpb.MessageType_MsgApp)
	ticket := c.renew(2, 7)
	c.settle()
	c.ticks(5)
	c.isolate()
	c.tick()
	c.want(ticket, nil)
	c.endsAfter(7, 30)
}
