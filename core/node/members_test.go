package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/poll"
)

// soon returns a context with a timeout for one call.
func soon(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	t.Cleanup(cancel)
	return ctx
}

var errNotYet = errors.New("not yet")

// eventually calls f until it succeeds or returns an error other than those passed as transient.
func eventually(t *testing.T, f func() error, transient ...error) {
	t.Helper()
	var last error
	poll.Every(20*time.Second, 10*time.Millisecond, func() error {
		if last = f(); slices.ContainsFunc(transient, func(p error) bool { return errors.Is(last, p) }) {
			return last
		}
		return nil
	})
	must.Do(t, last)
}

// newJoiner returns an unopened member that is configured to join ms.
func newJoiner(t *testing.T, name string, ms ...*member) *member {
	t.Helper()
	l := listen(newAddress())
	t.Cleanup(func() { l.Close() })
	m := &member{addr: l.Addr().String(), cfg: ms[0].cfg}
	m.cfg.Name, m.cfg.Dir, m.cfg.Join = name, t.TempDir(), true
	m.cfg.PeerListeners = []net.Listener{l}
	m.cfg.InitialCluster = map[string][]string{name: {m.url()}}
	for _, o := range ms {
		m.cfg.InitialCluster[o.cfg.Name] = []string{o.url()}
	}
	return m
}

func (m *member) url() string { return "http://" + m.addr }

func leaderOf(t *testing.T, ms ...*member) *member {
	t.Helper()
	var leader *member
	eventually(t, func() error {
		for _, m := range ms {
			if m.Node != nil && m.Leader() == m.ID() {
				leader = m
				return nil
			}
		}
		return ErrNoLeader
	}, ErrNoLeader)
	return leader
}

func others(ms []*member, not *member) []*member {
	return slices.DeleteFunc(slices.Clone(ms), func(m *member) bool { return m == not })
}

// joinCluster sends an add request to the given member, starts the new member and waits until it
// serves.
func joinCluster(t *testing.T, name string, via *member, ms ...*member) *member {
	t.Helper()
	m := newJoiner(t, name, ms...)
	eventually(t, func() error {
		_, _, err := via.AddMember(soon(t), []string{m.url()}, false)
		return err
	}, ErrUnhealthy, ErrNoLeader)
	m.open(t)
	m.ready(t)
	return m
}

func (m *member) endsRemoved(t *testing.T) {
	t.Helper()
	select {
	case <-m.Done():
	case <-time.After(10 * time.Second):
		t.Fatalf("%s does not notice that it was removed", m.cfg.Name)
	}
	if !errors.Is(m.Err(), ErrRemoved) {
		t.Fatalf("%s stopped with %v, want ErrRemoved", m.cfg.Name, m.Err())
	}
}

func TestLearnerCatchesUpAndIsPromotedIntoQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 1)
		if err := ms[0].put(t, "before", "1"); err != nil {
			t.Fatal(err)
		}
		l := newJoiner(t, "learner", ms...)
		added, all, err := ms[0].AddMember(soon(t), []string{l.url()}, true)
		if err != nil || len(all) != 2 || !added.IsLearner {
			t.Fatalf("added %+v, all %+v, %v", added, all, err)
		}
		if _, err := ms[0].PromoteMember(soon(t), added.ID); !errors.Is(err, ErrLearnerNotReady) {
			t.Fatalf("promoting a learner that was never started: %v, want ErrLearnerNotReady", err)
		}
		if _, _, err := ms[0].AddMember(soon(t), []string{"http://127.0.0.1:1"}, true); !errors.Is(err, membership.ErrTooManyLearners) {
			t.Fatalf("a second learner: %v, want ErrTooManyLearners", err)
		}
		l.open(t)
		l.ready(t)
		if l.ID() != added.ID || !l.IsLearner() || l.get(t, "before") != "1" {
			t.Fatalf("joined as %x (learner: %v) with %q", l.ID(), l.IsLearner(), l.get(t, "before"))
		}
		eventually(t, func() error { _, err := l.PromoteMember(soon(t), added.ID); return err }, ErrLearnerNotReady)
		if l.IsLearner() {
			t.Fatal("still a learner after its promotion was acknowledged")
		}
		if _, err := ms[0].PromoteMember(soon(t), added.ID); !errors.Is(err, membership.ErrNotLearner) {
			t.Fatalf("promoting a voter: %v, want ErrNotLearner", err)
		}
		if err := l.put(t, "after", "2"); err != nil {
			t.Fatal(err)
		}
		if err := ms[0].TransferLeader(soon(t), l.ID()); err != nil {
			t.Fatal(err)
		}
		if got := ms[0].get(t, "after"); got != "2" {
			t.Fatalf("got %q from the member that was first, want 2", got)
		}
		l.stop(t)
		l.restart(t)
		l.ready(t)
		if l.get(t, "after") != "2" {
			t.Fatal("lost a write over a restart")
		}
	})
}

func TestRemovedLeaderTransfersAndStops(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		leader := leaderOf(t, ms...)
		id := leader.ID()
		rest := others(ms, leader)
		var left []membership.Member
		eventually(t, func() (err error) { // retry: a member starved of CPU may seem unreachable
			left, err = leader.RemoveMember(soon(t), id)
			return err
		}, ErrUnhealthy)
		if len(left) != 2 {
			t.Fatalf("left %+v", left)
		}
		if now := rest[0].Leader(); now == id {
			t.Error("the removed member still leads")
		}
		for _, m := range rest {
			// Members starved of CPU may hold another election.
			eventually(t, func() error { return m.put(t, m.cfg.Name, "x") }, ErrLeaderChanged, ErrNoLeader)
		}
		leader.endsRemoved(t)
		leader.stop(t)
		l := listen(leader.addr)
		defer l.Close()
		leader.cfg.PeerListeners = []net.Listener{l}
		// If the member had applied its own removal, Open fails. Otherwise Open succeeds, and the
		// peers reject the member again.
		n, err := Open(t.Context(), leader.cfg)
		if err == nil {
			leader.Node = n
			leader.endsRemoved(t)
			select {
			case <-n.ready:
				t.Error("a removed member served again before it stopped")
			default:
			}
		} else if !errors.Is(err, ErrRemoved) {
			t.Fatalf("starting a removed member: %v, want ErrRemoved", err)
		}
	})
}

func TestMemberThatWasAwayHearsOfItsRemovalFromTheOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		gone := others(ms, leaderOf(t, ms...))[0]
		rest := others(ms, gone)
		id := gone.ID()
		gone.stop(t)
		eventually(t, func() error { _, err := rest[0].RemoveMember(soon(t), id); return err }, ErrUnhealthy)
		gone.restart(t)
		gone.endsRemoved(t)
	})
}

func TestMemberIsReplacedThroughAnyMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		for i := range 50 {
			if err := ms[0].put(t, fmt.Sprint("k", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		gone := others(ms, leaderOf(t, ms...))[0]
		rest := others(ms, gone)
		id := gone.ID()
		gone.stop(t)
		follower := others(rest, leaderOf(t, rest...))[0]
		eventually(t, func() error { _, err := follower.RemoveMember(soon(t), id); return err }, ErrUnhealthy)

		// Start the same host with an empty directory and a new ID.
		again := newJoiner(t, gone.cfg.Name, rest...)
		_, _, err := follower.AddMember(soon(t), []string{again.url()}, false)
		if err != nil {
			t.Fatal(err)
		}
		again.open(t)
		again.ready(t)
		if again.ID() == id {
			t.Fatal("a removed ID was reused")
		}
		for i := range 50 {
			if again.get(t, fmt.Sprint("k", i)) != "v" {
				t.Fatalf("the replacement misses k%d", i)
			}
		}
		if err := again.put(t, "new", "w"); err != nil {
			t.Fatal(err)
		}
		if follower.get(t, "new") != "w" {
			t.Fatal("the other members lack the replacement's write")
		}
	})
}

func TestSecondChangeIsRejectedWhileOneIsPending(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		leader := leaderOf(t, ms...)
		leader.inbox.post(event{call: func(s *Stepper) { s.cfg.NoStrictReconfig = true }})
		for _, m := range others(ms, leader) {
			m.stop(t) // now no change can be committed
		}
		ctx, cancel := context.WithCancel(soon(t))
		defer cancel()
		add := func(port int) error {
			_, _, err := leader.AddMember(ctx, []string{fmt.Sprintf("http://127.0.0.1:%d", port)}, false)
			return err
		}
		first := make(chan error, 1)
		go func() { first <- add(1) }()
		eventually(t, func() error {
			underWay := make(chan bool)
			leader.inbox.post(event{call: func(s *Stepper) { underWay <- s.changes.pending }})
			if !<-underWay {
				return ErrNoLeader
			}
			return nil
		}, ErrNoLeader)
		second := add(2)
		if !errors.Is(second, ErrChangeInProgress) {
			t.Errorf("second change: %v, want ErrChangeInProgress", second)
		}
		cancel()
		if err := <-first; err == nil {
			t.Error("the first change was acknowledged without a quorum")
		}
	})
}

func TestStrictChecksProtectQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		one := newCluster(t, 1)[0]
		if _, err := one.RemoveMember(soon(t), one.ID()); !errors.Is(err, ErrNotEnoughStarted) {
			t.Errorf("removing the only member: %v, want ErrNotEnoughStarted", err)
		}
		one.inbox.post(event{call: func(s *Stepper) { s.cfg.NoStrictReconfig = true }})
		if _, err := one.RemoveMember(soon(t), one.ID()); !errors.Is(err, membership.ErrLastVoter) {
			t.Errorf("removing the only member without strict rules: %v, want ErrLastVoter", err)
		}

		ms := newCluster(t, 3)
		via := others(ms, leaderOf(t, ms...))[0] // use a follower, to test forwarded rejections
		for _, c := range []struct {
			what string
			do   func() error
			want error
		}{
			{"removing an unknown member", func() error { _, err := via.RemoveMember(soon(t), 42); return err }, membership.ErrIDNotFound},
			{"promoting an unknown member", func() error { _, err := via.PromoteMember(soon(t), 42); return err }, membership.ErrIDNotFound},
			{"promoting a voter", func() error { _, err := via.PromoteMember(soon(t), via.ID()); return err }, membership.ErrNotLearner},
			{"a URL twice", func() error { _, _, err := via.AddMember(soon(t), []string{via.url()}, false); return err }, membership.ErrPeerURLExists},
			{"another's URL", func() error {
				_, err := via.UpdateMember(soon(t), via.ID(), []string{others(ms, via)[0].url()})
				return err
			}, membership.ErrPeerURLExists},
			{"a fourth", func() error { _, _, err := via.AddMember(soon(t), []string{"http://127.0.0.1:4"}, false); return err }, nil},
			{"a fifth", func() error { _, _, err := via.AddMember(soon(t), []string{"http://127.0.0.1:5"}, false); return err }, nil},
			{"a sixth", func() error { _, _, err := via.AddMember(soon(t), []string{"http://127.0.0.1:6"}, false); return err }, ErrNotEnoughStarted},
			{"removing one that is up", func() error { _, err := via.RemoveMember(soon(t), via.ID()); return err }, ErrNotEnoughStarted},
		} {
			if err := c.do(); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", c.what, err, c.want)
			}
		}
	})
}

func TestMissingMemberMakesChangesUnhealthyButMayBeRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		leader := leaderOf(t, ms...)
		down := others(ms, leader)[0]
		id := down.ID()
		down.stop(t)
		// A member counts as down once it has been silent for an election timeout.
		eventually(t, func() error {
			inContact := make(chan bool)
			leader.inbox.post(event{call: func(s *Stepper) { inContact <- s.contacts.inContact(id) }})
			if <-inContact {
				return ErrUnhealthy
			}
			return nil
		}, ErrUnhealthy)
		if _, _, err := leader.AddMember(soon(t), []string{"http://127.0.0.1:4"}, true); !errors.Is(err, ErrUnhealthy) {
			t.Errorf("adding while one of three is down: %v, want ErrUnhealthy", err)
		}
		up := others(others(ms, leader), down)[0]
		if _, err := leader.RemoveMember(soon(t), up.ID()); !errors.Is(err, ErrUnhealthy) {
			t.Errorf("removing one of the two that are up: %v, want ErrUnhealthy", err)
		}
		eventually(t, func() error { _, err := leader.RemoveMember(soon(t), id); return err }, ErrUnhealthy)
	})
}

// removeLeading removes a member that may be the leader. It retries after a leader change, because
// the requesting member may see that change before it learns the outcome of the removal.
func removeLeading(t *testing.T, via *member, id uint64) {
	t.Helper()
	asked := false
	eventually(t, func() error {
		_, err := via.RemoveMember(soon(t), id)
		if asked && (errors.Is(err, membership.ErrIDRemoved) || errors.Is(err, membership.ErrIDNotFound)) {
			return nil
		}
		asked = asked || errors.Is(err, ErrLeaderChanged)
		return err
	}, ErrLeaderChanged, ErrNoLeader)
}

func TestMemberThatWasAwayWhileOthersWereReplacedIsReachedByALeaderItDoesNotKnow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		for _, m := range ms {
			m.inbox.post(event{call: func(s *Stepper) { s.cfg.NoStrictReconfig = true }})
		}
		away := others(ms, leaderOf(t, ms...))[0]
		old := others(ms, away)
		away.stop(t)
		now := slices.Clone(old)
		for i, o := range old {
			m := joinCluster(t, fmt.Sprint("new", i), now[len(now)-1], now...)
			m.inbox.post(event{call: func(s *Stepper) { s.cfg.NoStrictReconfig = true }})
			now = append(others(now, o), m)
			removeLeading(t, m, o.ID())
			o.endsRemoved(t)
			o.stop(t)
		}
		eventually(t, func() error { return now[0].put(t, "k", "v") }, ErrLeaderChanged, ErrNoLeader)
		away.restart(t)
		away.ready(t)
		if away.get(t, "k") != "v" {
			t.Fatal("the member lacks the writes made while it was down")
		}
	})
}

func TestResultsGoOnlyToTheMemberThatAsked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The members have been started the same number of times, so they generate the same command
		// IDs.
		ms := newCluster(t, 3)
		leader := leaderOf(t, ms...)
		follower := others(ms, leader)[0]
		w := &waiter{ch: make(chan struct{}, 1), deadline: follower.now() + time.Minute}
		follower.inbox.mu.Lock()
		next := follower.inbox.nextID
		for id := next - 50; id < next+50; id++ { // include the leader's next command ID
			follower.inbox.waiters[id] = w
		}
		follower.inbox.mu.Unlock()
		if _, _, err := leader.AddMember(soon(t), []string{"http://127.0.0.1:4"}, true); err != nil {
			t.Fatal(err)
		}
		if err := follower.ReadBarrier(soon(t)); err != nil {
			t.Fatal(err)
		}
		select {
		case <-w.ch:
			t.Fatalf("a waiter of another member got the result %+v", w.result)
		default:
		}
		follower.inbox.mu.Lock()
		clear(follower.inbox.waiters)
		follower.inbox.mu.Unlock()
	})
}

func TestBelowFastFailoverAStoppingLeaderStaysToRejectWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(c *Config) { c.MaxLevel = machine.FailoverSince - 1 })
		first := leaderOf(t, ms...)
		synctest.Wait()
		ended := first.Done()
		var stopping sync.WaitGroup
		defer stopping.Wait()

		stopping.Go(func() { first.stop(t) })
		synctest.Wait()
		leaderOf(t, others(ms, first)...)
		select {
		case <-ended:
			t.Error("the former leader did not stay to reject the writes that were on their way")
		case <-time.After(rejectionTicks * first.cfg.Tick):
		}
	})
}

func TestTransferLeaderNeedsLeaderAndReachableVoter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 4)
		first := leaderOf(t, ms...)
		rest, gone, began := others(ms, first), first.ID(), time.Now()
		learner, _, err := first.AddMember(soon(t), []string{"http://learner.test:1"}, true)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		first.stop(t)
		leader := leaderOf(t, rest...)
		if took := time.Since(began); took > first.cfg.Tick {
			t.Errorf("a leader that was closed had a successor only after %v", took)
		}
		if err := others(rest, leader)[0].TransferLeader(soon(t), leader.ID()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("called on a follower: %v", err)
		}
		for to, want := range map[uint64]error{42: ErrBadTransferee, learner.ID: ErrBadTransferee, gone: ErrTransferTimeout} {
			if err := leader.TransferLeader(soon(t), to); !errors.Is(err, want) {
				t.Errorf("to %x: %v, want %v", to, err, want)
			}
		}
	})
}

func TestEveryChangeButAnAdditionIsFollowedByAnEntryBeforeItIsAcknowledged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newCluster(t, 1)[0]
		// Start halfway between two ticks, so that no internal proposal changes the index.
		<-time.After(time.Second + m.cfg.Tick/2)
		at, urls := m.View().Index, []string{"http://b.test:1", "http://a.test:1"}
		took := func(what string, entries uint64, err error) {
			t.Helper()
			if at += entries; err != nil || m.View().Index != at {
				t.Fatalf("%s: %v, at index %d, want %d", what, err, m.View().Index, at)
			}
		}
		added, _, err := m.AddMember(soon(t), urls, true)
		took("adding", 1, err)
		_, err = m.UpdateMember(soon(t), added.ID, urls)
		took("moving", 2, err)
		_, err = m.RemoveMember(soon(t), added.ID)
		took("removing", 2, err)
		_, _, err = m.AddMember(soon(t), urls, false)
		took("adding it again within the second", 1, err)
		if !NeedsConfirmation(membership.Change{Op: membership.Promote}) {
			t.Error("a promotion is not confirmed")
		}
	})
}

func TestARemovedMemberStaysWhileTheLastVoterMayNeedIt(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		voters   int
		expelled bool
		timeOuts time.Duration
	}{{1, false, maxLeaveTimeouts}, {1, true, 1}, {2, false, 1}} {
		synctest.Test(t, func(t *testing.T) {
			n := newCluster(t, tc.voters)[0].Node
			began := time.Now()
			n.leave()
			if tc.expelled {
				(*peerHandler)(n).ReportRemoved(42)
			}
			<-n.Done()
			if took := time.Since(began); took != tc.timeOuts*n.cfg.electionTimeout() || !errors.Is(n.Err(), ErrRemoved) {
				t.Errorf("%+v: the member stopped after %v with %v", tc, took, n.Err())
			}
		})
	}
}
