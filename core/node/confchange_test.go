package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/replica"
)

// newGroupFromSpec creates a cluster with one member for each letter of spec. The first member is
// the leader. 'l' is a learner, 'n' and 'x' are voters without a published name, and any other
// letter is a named voter.
func newGroupFromSpec(t *testing.T, spec string, tune ...func(*StepperConfig)) *trio {
	t.Helper()
	members := numbered(uint64(len(spec)))
	for i, role := range spec {
		members[i].IsLearner = role == 'l'
		if role != 'n' && role != 'x' {
			members[i].Name = fmt.Sprint("m", i)
		}
	}
	c := newGroupOf(t, members, tune...)
	c.ticks(11)
	return c
}

func (c *trio) changeRequest(by uint64, op membership.Op, member uint64) *Message {
	c.t.Helper()
	id := c.nextID()
	m := membership.Member{ID: member, IsLearner: op == membership.AddLearner}
	if op != membership.Remove && op != membership.Promote {
		m.PeerURLs = []string{fmt.Sprintf("http://moved:%d", id)}
	}
	cc, err := machine.ConfChangeContext(machine.Command{ID: id, Member: by}, membership.Change{Op: op, Member: m})
	if err != nil {
		c.t.Fatal(err)
	}
	return &Message{kind: msgChange, content: &content{seq: id, batch: cc.GetContext()}}
}

func (c *trio) change(at uint64, op membership.Op, member uint64) uint64 {
	c.t.Helper()
	m := c.changeRequest(at, op, member)
	c.steps[at].ChangeMembers(m.seq, c.now+callerTimeout, m.batch)
	return m.seq
}

// move asks the given member to update its own peer URLs. No safety check rejects this change.
func (c *trio) move(at uint64) uint64 { return c.change(at, membership.UpdatePeer, at) }

// strictRules models the strict reconfiguration checks. Each letter of voters describes one voter:
// healthy (v), healthy but unnamed (n), recently connected (f), heard from without a connection
// (h), silent (s), or never started (x). For a removal, "at" is the index of the voter to remove.
func strictRules(voters string, op membership.Op, at int) error {
	majority := func(of, states string) bool {
		n := 0
		for _, s := range states {
			n += strings.Count(of, string(s))
		}
		return 2*n > len(of)
	}
	const named, steady, heard = "vfhs", "vn", "vnfh"
	started, healthy := true, true
	switch {
	case op == membership.Promote:
		started = majority(voters+"v", named)
	case op == membership.Remove:
		rest := voters[:at] + voters[at+1:]
		started, healthy = majority(rest, named), majority(voters, heard)
		if voters[at] == 'h' {
			healthy = majority(voters, steady) && majority(rest, steady)
		} else if strings.Contains(heard, voters[at:at+1]) {
			// As in etcd, if the voter being removed has a connection, it is assumed to be one of the
			// steady voters.
			healthy = majority(voters[1:], steady)
		}
	case op != membership.UpdatePeer && len(voters) > 1:
		started, healthy = op == membership.AddLearner || majority(voters+"x", named), majority(voters+"x", steady)
	}
	switch {
	case !started:
		return ErrNotEnoughStarted
	case !healthy:
		return ErrUnhealthy
	}
	return nil
}

func checkStrictRules(t *testing.T, voters string) {
	c, learner := newGroupFromSpec(t, voters+"l"), uint64(len(voters)+1)
	var silent []uint64
	for i, state := range voters {
		if state == 's' || state == 'x' {
			silent = append(silent, uint64(i+1))
		}
	}
	c.isolate(silent...)
	c.ticks(11)
	s := c.steps[1]
	s.cfg.HealthInterval = time.Second
	s.cfg.ConnectedSince = func(id uint64) (time.Duration, bool) {
		state := (voters + "l")[id-1]
		if state == 'f' {
			return c.now - time.Second + 1, true
		}
		return c.now - time.Second, id != 1 && state != 'h'
	}
	check := func(op membership.Op, id uint64, want error) {
		change := membership.Change{Op: op, Member: membership.Member{ID: id}}
		if strict, lax := s.changes.checkChange(change, false), s.changes.checkChange(change, true); !errors.Is(strict, want) || lax != nil {
			t.Fatalf("voters %s, %v %d: %v, want %v; without the rules: %v", voters, op, id, strict, want, lax)
		}
	}
	for op, id := range map[membership.Op]uint64{membership.AddVoter: 9, membership.AddLearner: 9, membership.Promote: learner, membership.UpdatePeer: 1} {
		check(op, id, strictRules(voters, op, 0))
	}
	check(membership.Remove, learner, nil)
	for i := range voters {
		check(membership.Remove, uint64(i+1), strictRules(voters, membership.Remove, i))
	}
}

func TestTheStrictRulesHoldForEveryStateOfUpToFiveVoters(t *testing.T) {
	var grow func(voters, states string)
	grow = func(voters, states string) {
		checkStrictRules(t, voters)
		for i := 0; i < len(states) && len(voters) < 5; i++ {
			grow(voters+states[i:i+1], states[i:])
		}
	}
	grow("v", "vnfhsx")
}

func TestRequestingMemberDecidesStrictness(t *testing.T) {
	for lax := range uint64(3) {
		for _, at := range []uint64{1, 2} {
			t.Run(fmt.Sprintf("%d is lax, %d is asked", lax, at), func(t *testing.T) {
				c := newGroupFromSpec(t, "vvv", func(c *StepperConfig) { c.NoStrictReconfig = c.ID == lax })
				c.isolate(3, 9)
				c.ticks(11)
				want := ErrUnhealthy
				if lax == at {
					want = nil
				}
				c.want(c.change(at, membership.AddLearner, 9), want)
			})
		}
	}
}

func TestPromotionNeedsCaughtUpReachableLearner(t *testing.T) {
	for _, tc := range []struct {
		of     uint64
		silent int
		want   error
	}{{100, 10, nil}, {101, 0, ErrLearnerNotReady}, {90, 11, ErrLearnerNotReady}} {
		c := newGroupFromSpec(t, "vvvvl", func(c *StepperConfig) { c.NoStrictReconfig, c.CheckEvery = true, time.Hour })
		for _, end := range []uint64{90, tc.of} {
			for c.views[1].Index < end {
				c.propose(machine.Noop, nil)
			}
			c.isolate(4, 5)
		}
		c.ticks(tc.silent)
		c.want(c.change(2, membership.Promote, 5), tc.want)
		c.want(c.change(2, membership.Promote, 4), membership.ErrNotLearner)
		c.want(c.change(2, membership.Promote, 9), membership.ErrIDNotFound)
		if voters := c.steps[1].Voters(); slices.Contains(voters, 5) != (tc.want == nil) {
			t.Errorf("%+v: the voters are %d", tc, voters)
		}
	}
}

func TestOneChangePendingAndOneDeferred(t *testing.T) {
	for name, script := range map[string]func(c *trio){
		"the first is not in the log yet": func(c *trio) {
			first := c.move(1)
			c.want(c.move(1), ErrChangeInProgress)
			c.want(first, nil)
		},
		"the first is not committed": func(c *trio) {
			c.drop(raftpb.MessageType_MsgApp)
			c.want(c.move(2), errNotYet)
			c.want(c.move(3), ErrChangeInProgress)
		},
		"the followers have committed the first without the leader's disk": func(c *trio) {
			c.hung[1] = true
			c.want(c.move(2), nil)
			second := c.move(2)
			c.want(second, errNotYet)
			c.want(c.move(3), ErrChangeInProgress)
			c.wake()
			c.want(second, nil)
		},
		"what is committed later is not waited for": func(c *trio) {
			c.slow = 1
			c.propose(machine.Noop, nil)
			id := c.move(2)
			c.want(id, errNotYet)
			c.propose(machine.Noop, nil)
			c.apply(1, c.late[0])
			c.want(id, nil)
		},
		"the leader's first entry is not committed": func(c *trio) {
			c.drop(raftpb.MessageType_MsgApp)
			c.elect(2)
			id := c.change(2, membership.Promote, 9)
			c.want(id, errNotYet)
			c.isolate()
			c.tick()
			c.want(id, membership.ErrIDNotFound)
		},
		"the leader changes while one waits": func(c *trio) {
			c.slow = 1
			c.propose(machine.Noop, nil)
			id := c.move(3)
			c.settle()
			c.elect(2)
			c.want(id, ErrNoLeader)
			c.wake()
			c.elect(1)
			if _, made := c.results[id]; made {
				c.t.Error("the change was rejected but applied")
			}
		},
		"the leader changes while one is under way": func(c *trio) {
			id := c.move(1)
			c.overthrow()
			c.want(id, ErrLeaderChanged)
			c.elect(1)
			c.want(c.move(1), nil)
		},
		"the leader hands over": func(c *trio) {
			c.drop(raftpb.MessageType_MsgTimeoutNow)
			c.steps[1].TransferLeader(2)
			c.want(c.move(3), ErrNoLeader)
			c.ticks(10)
			c.want(c.move(3), nil)
		},
		"the leader has handed over": func(c *trio) {
			c.isolate(3)
			c.elect(2)
			c.isolate()
			c.want(c.move(3), ErrNoLeader)
		},
		"no leader": func(c *trio) {
			c.isolate(3)
			c.ticks(20)
			c.want(c.move(3), ErrNoLeader)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newGroupFromSpec(t, "vvv")
			c.want(c.move(1), nil)
			script(c)
		})
	}
}

func TestDuplicateAndMisattributedChangesAreIgnored(t *testing.T) {
	c := newGroupFromSpec(t, "vvv")
	taken := func(from uint64, m *Message) bool {
		before := c.views[1].Index
		c.steps[1].Receive(from, m)
		c.settle()
		return c.views[1].Index > before
	}
	var sent []*Message
	for i := range maxRecentChanges + 1 {
		if sent = append(sent, c.changeRequest(2, membership.UpdatePeer, 2)); !taken(2, sent[i]) {
			t.Fatalf("request %d was not accepted", i)
		}
	}
	if slices.ContainsFunc(sent[1:], func(m *Message) bool { return taken(2, m) }) {
		t.Error("a duplicate was accepted")
	}
	if taken(3, sent[0]) {
		t.Error("a change created by another member was accepted")
	}
	c.ids = sent[1].seq - 1
	if !taken(3, c.changeRequest(3, membership.UpdatePeer, 3)) {
		t.Error("another member's request with the same number was treated as a duplicate")
	}
}

func TestChangeOlderThanSnapshotSkipsRaft(t *testing.T) {
	for index, voters := range map[uint64]int{49: 3, 50: 3, 51: 2} {
		s := newTrio(t).steps[2]
		s.collect(replica.Output{Append: &replica.AppendTask{Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: new(uint64(50))}}}})
		e := changeEntry(t, index, membership.Change{Op: membership.Remove, Member: membership.Member{ID: 3}})
		cc, _ := decodeConfChange(e)
		s.changes.applyToRaft(ApplyDone{Task: &replica.ApplyTask{Entries: []*raftpb.Entry{e}}, ConfChanges: []*raftpb.ConfChangeV2{cc}})
		if len(s.Voters()) != voters {
			t.Errorf("after a removal at %d the voters are %d", index, s.Voters())
		}
	}
}

func TestSoloWaitsForEntriesOfRemovedMembers(t *testing.T) {
	c := newGroupFromSpec(t, "vl")
	solo := func(when string, want bool) {
		t.Helper()
		if got := c.steps[1].Solo(); got != want {
			t.Errorf("%s: %t", when, got)
		}
	}
	solo("with a learner", false)
	c.slow = 1
	c.want(c.remove(1, 2), errNotYet)
	c.propose(machine.Noop, nil)
	c.apply(1, c.late[0])
	c.late = c.late[1:]
	solo("before it has applied what the learner may have", false)
	c.wake()
	solo("after that", true)
	c.change(1, membership.AddLearner, 9)
	solo("while another is added", false)
}

func TestRemovalIsHiddenUntilCommitIsDurable(t *testing.T) {
	c := newGroupFromSpec(t, "vvvl")
	c.remove(1, 3)
	c.hop()
	c.hung[1] = true
	knowing := func() (ids []uint64) {
		c.settle()
		c.tick()
		for id := range c.size {
			if len(c.views[id+1].RemovedMembers) > 0 {
				ids = append(ids, id+1)
			}
		}
		return ids
	}
	if got := knowing(); !slices.Equal(got, []uint64{2}) {
		t.Errorf("members %d know of the removal, want only member 2", got)
	}
	c.wake()
	if got := knowing(); !slices.Contains(got, 1) || !slices.Contains(got, 4) {
		t.Errorf("in the end only members %d know of the removal", got)
	}
}

func TestChangesApplyInOrderAfterDurableCommit(t *testing.T) {
	g := &newTrio(t).steps[2].gate
	var tasks []*replica.ApplyTask
	for i := range 6 {
		e := &raftpb.Entry{}
		if i == 1 || i == 4 {
			e.Type = raftpb.EntryType_EntryConfChangeV2.Enum()
		}
		tasks = append(tasks, &replica.ApplyTask{Entries: []*raftpb.Entry{{}, e}})
		g.apply(tasks[i])
	}
	for writes, want := range []int{1, 4, 6} {
		if writes > 0 {
			g.applyDurable()
		}
		if !slices.Equal(g.eff.Apply, tasks[:want]) {
			t.Errorf("after %d writes %d tasks are applied, want the first %d", writes, len(g.eff.Apply), want)
		}
	}
}

func TestChangeHasLeaderTimestamp(t *testing.T) {
	c := newGroupFromSpec(t, "vvv")
	c.steps[1].SetTime(c.now, int64(time.Hour))
	c.want(c.move(2), nil)
	if c.views[2].MaxTime != int64(time.Hour) {
		t.Errorf("the newest entry has timestamp %d", c.views[2].MaxTime)
	}
}
