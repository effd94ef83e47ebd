package simtest

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
)

// campaign makes the first member start an election immediately.
func campaign(w *World) {
	w.after(5*time.Millisecond, func() { w.members[0].step(func(s *node.Stepper) { s.Campaign() }) })
}

// The network may duplicate a frame that carries a membership change. If the change was accepted,
// its duplicate must not be applied again, and must not cause a rejection to be sent.
func TestDuplicateForwardedChangeIsIgnored(t *testing.T) {
	var asked *request
	w := prepare(t, Options{
		Seed: 1, Members: 3, Clients: 1, Duration: 3 * time.Second, shape: small(),
		script: func(w *World) {
			campaign(w)
			for i := range w.net.links {
				for j := range w.net.links[i] {
					w.net.links[i][j].duplicate, w.net.links[i][j].hi = 1, 50*time.Millisecond
				}
			}
			w.after(2*time.Second, func() {
				m := w.members[2]
				c := membership.Change{Op: membership.UpdatePeer, Member: membership.Member{ID: m.id, PeerURLs: []string{"http://elsewhere:2380"}}}
				w.net.listen("http://elsewhere:2380", m)
				w.operator.request(m, c, func(q *request) { asked = q })
			})
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if asked == nil || !asked.accepted() {
		t.Fatalf("change result = %+v", asked)
	}
}

// A removed member keeps serving briefly. Reads on the remaining member must see the last writes
// that the removed member acknowledged, even if the remaining member applies slowly.
func TestLastMemberReadsWritesOfRemovedMember(t *testing.T) {
	removed, reads := false, 0
	w := prepare(t, Options{
		Seed: 1, Members: 2, Clients: 1, Duration: 3 * time.Second, shape: small(), think: 10 * time.Second,
		script: func(w *World) {
			campaign(w)
			const at = 2 * time.Second
			w.after(at, func() {
				alone, leaves := w.members[0], w.members[1]
				alone.lag = 20 * time.Millisecond
				w.operator.request(leaves, membership.Change{Op: membership.Remove, Member: membership.Member{ID: leaves.id}}, func(q *request) { removed = q.accepted() })
			})
			w.after(at+5*time.Millisecond, func() {
				leaves := w.members[1]
				id := leaves.newID()
				leaves.waiting[id] = func(o outcome) { w.acked = max(w.acked, o.res.Rev) }
				leaves.propose(id, machine.Put, &pb.PutRequest{Key: []byte("last"), Value: []byte("word")})
			})
			for i := range 60 {
				w.after(at+time.Duration(i)*time.Millisecond, func() {
					alone, floor := w.members[0], w.acked
					id := alone.newID()
					alone.waiting[id] = func(o outcome) {
						reads++
						w.oracle.read(w, alone, o.view, floor, []string{"last"})
					}
					alone.read(id)
				})
			}
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if !removed || reads != 60 || w.acked < 2 {
		t.Fatalf("removed: %v, %d reads, revision %d acknowledged", removed, reads, w.acked)
	}
}

// The raft library silently replaces a membership change with an empty entry in two cases: the
// previous change has not been applied yet, or the first entry of the leader's term has not. The
// test's oracle fails the run if the log contains such an empty entry. In addition, every caller
// must get a response.
func TestChangesThatRaftWouldDropFailOrWait(t *testing.T) {
	w := prepare(t, Options{
		Seed: 8, Members: 3, Clients: 2, Duration: 6 * time.Second, shape: small(),
		script: func(w *World) {
			campaign(w)
			ask := func(i int) {
				for _, m := range w.members {
					if m.up() {
						urls := []string{fmt.Sprintf("http://%s-%d:2380", m.name, i)}
						w.net.listen(urls[0], m)
						w.operator.request(m, membership.Change{Op: membership.UpdatePeer, Member: membership.Member{ID: m.id, PeerURLs: urls}}, nil)
					}
				}
			}
			w.after(time.Second, func() {
				for _, m := range w.members {
					m.lag = 30 * time.Millisecond
				}
			})
			for i := range 40 { // spans the first leader's term and the start of the next
				w.after(1100*time.Millisecond+time.Duration(i)*5*time.Millisecond, func() { ask(i) })
				w.after(2500*time.Millisecond+time.Duration(i)*40*time.Millisecond, func() { ask(100 + i) })
			}
			w.after(2500*time.Millisecond, func() { w.leader().crash(killed) })
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	outcomes := map[string]int{}
	for _, q := range w.operator.requests {
		switch {
		case !q.known:
			outcomes["unknown"]++
		case q.accepted():
			outcomes["accepted"]++
		case errors.Is(q.err, node.ErrChangeInProgress):
			outcomes["under way"]++
		default:
			outcomes[q.err.Error()]++
		}
	}
	// Up to three outcomes may be unknown, because three requests went to the leader that crashed.
	if outcomes["accepted"] < 5 || outcomes["under way"] < 50 || outcomes["unknown"] > 3 {
		t.Fatalf("change results = %v", outcomes)
	}
	t.Log(outcomes)
}

// freedURL is a scenario in which a new host starts on the URL of a removed member, before the host
// has been added to the cluster. The host can reach only one peer, and that peer's member list is
// out of date: it shows the removed member as added but never started.
func freedURL(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape = 3, 2, 15*time.Second, small()
	// The strict reconfiguration checks would reject the removal, because too few members have
	// published their names yet.
	o.shape.lax = true
	o.script = func(w *World) {
		leaves, lags, stays := w.members[0], w.members[1], w.members[2]
		url, name := leaves.urls[0], leaves.cfg.Name
		remove := membership.Change{Op: membership.Remove, Member: membership.Member{ID: leaves.id}}
		add := membership.Change{Op: membership.AddVoter, Member: membership.Member{ID: 7, PeerURLs: []string{url}}}
		w.after(5*time.Millisecond, func() { stays.step(func(s *node.Stepper) { s.Campaign() }) })
		w.after(time.Millisecond, func() { lags.crash(killed) })
		w.after(2*time.Second, func() {
			w.operator.request(stays, remove, nil)
			onceListed(w, stays, func(p membership.Member) bool { return p.ID == leaves.id }, false, func() {
				leaves.retire()
				stays.crash(killed)
				lags.startIn(0)
				w.newHost(url, name, map[string][]string{lags.cfg.Name: lags.urls}).startIn(time.Millisecond)
			})
		})
		w.after(6*time.Second, func() { stays.startIn(0) })
		w.after(12*time.Second, func() { w.operator.request(stays, add, nil) })
	}
}

// mustRun runs the given scenario, requires it to pass, and returns its world.
func mustRun(t *testing.T, kind func(*Options)) *World {
	t.Helper()
	opts := Options{Seed: 1}
	kind(&opts)
	w := prepare(t, opts)
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	return w
}

// A new host starts on the URL of a removed member. It must not take that member's ID. Otherwise
// the ID could vote twice and entries would be lost.
func TestAHostOnARemovedMembersURLDoesNotTakeItsID(t *testing.T) {
	w := mustRun(t, freedURL)
	if host := w.members[3]; host.id != 7 {
		t.Fatalf("the host has ID %x, want 7", host.id)
	}
}

// In a cluster of two, one member is removed and shut down. The remaining member loses power as
// soon as it applies the removal, so no peer can confirm that the removal was committed. Found by
// seed 1795380361950358950.
func TestLastVoterRemembersRemovalAfterPowerCut(t *testing.T) {
	for _, stays := range []int{0, 1} { // the leader stays in one run, the follower in the other
		w := prepare(t, Options{
			Seed: 1, Members: 2, Clients: 1, Duration: 3 * time.Second, shape: small(), think: 10 * time.Second,
			script: func(w *World) {
				campaign(w)
				w.after(2*time.Second, func() {
					m, leaves := w.members[stays], w.members[1-stays]
					requestUntilApplied(w, membership.Change{Op: membership.Remove, Member: membership.Member{ID: leaves.id}}, func() {})
					onceListed(w, m, func(p membership.Member) bool { return p.ID == leaves.id }, false, func() {
						leaves.retire()
						m.crash(crashMode(vfs.CrashDrop))
						m.startIn(10 * time.Millisecond)
					})
				})
			},
		})
		if err := w.run(); err != nil {
			t.Errorf("member %d stays: %v", stays, err)
		}
	}
}

// Found by seed 1797616356441283596. One of two voters is removed. A learner applies the removal
// and starts rejecting the removed member. At that point the remaining voter has not finished
// writing the commit index to disk.
func TestRemovalIsNotAnnouncedBeforeCommitIsDurable(t *testing.T) {
	w := prepare(t, Options{
		Seed: 1, Members: 2, Clients: 1, Duration: 5 * time.Second, shape: small(), think: 10 * time.Second,
		script: func(w *World) {
			campaign(w)
			stays, leaves := w.members[0], w.members[1]
			learner := membership.Member{ID: 7, PeerURLs: []string{"http://h1:2380"}, IsLearner: true}
			host := w.newHost("http://h1:2380", "m2", map[string][]string{"m0": stays.urls, "m1": leaves.urls})
			w.after(2*time.Second, func() {
				host.startIn(10 * time.Millisecond)
				w.operator.request(stays, membership.Change{Op: membership.AddLearner, Member: learner}, nil)
			})
			w.after(3*time.Second, func() {
				stays.slow = 200 * time.Millisecond
				w.operator.request(stays, membership.Change{Op: membership.Remove, Member: membership.Member{ID: leaves.id}}, nil)
				onceListed(w, host, func(p membership.Member) bool { return p.ID == leaves.id }, false, func() {
					w.after(150*time.Millisecond, func() {
						stays.crash(killed)
						stays.slow = 0
						stays.startIn(10 * time.Millisecond)
					})
				})
			})
		},
	})
	if err := w.run(); err != nil {
		t.Error(err)
	}
}

// overtaken is a scenario that pauses a member's state machine just before it applies the addition
// of a learner. Meanwhile the member receives a checkpoint in which that learner is already a
// voter.
func overtaken(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape = 3, 3, 10*time.Second, small()
	o.think = 20 * time.Millisecond
	o.script = func(w *World) {
		leads, lags := w.members[0], w.members[2]
		campaign(w)
		learner := membership.Member{ID: 7, PeerURLs: []string{"http://h1:2380"}, IsLearner: true}
		w.after(2*time.Second, func() {
			host := w.newHost("http://h1:2380", "m3", map[string][]string{"m0": leads.urls, "m1": w.members[1].urls})
			host.startIn(10 * time.Millisecond)
			lags.lag = 2 * time.Second
			w.operator.request(leads, membership.Change{Op: membership.AddLearner, Member: learner}, nil)
		})
		w.after(2200*time.Millisecond, func() { lags.lag = 0; w.cutOff(lags.slot) })
		var promote func()
		promote = func() {
			w.operator.request(leads, membership.Change{Op: membership.Promote, Member: learner}, func(q *request) {
				if !q.accepted() {
					w.after(50*time.Millisecond, promote)
				}
			})
		}
		w.after(2500*time.Millisecond, promote)
		w.after(3200*time.Millisecond, func() {
			for _, m := range w.members {
				if m.up() && m != lags {
					m.save(m.n.View())
				}
			}
		})
		w.after(3300*time.Millisecond, w.net.repair)
	}
}

// This is a regression test for a bug found by seed 1795380361950353418.
func TestChangeOlderThanCheckpointIsNotReapplied(t *testing.T) {
	w := mustRun(t, overtaken)
	if n := w.stats.Seen["checkpoint installed"]; n < 2 {
		t.Fatalf("%d checkpoints were installed, want one on the new host and one on the member that lags", n)
	}
}

// Found by seed 1795385918138070330. A leader that was paused has no recent messages from its
// peers. It must not conclude that a healthy member is down.
func TestPausedLeaderDoesNotRemoveHealthyMember(t *testing.T) {
	var asked *request
	w := prepare(t, Options{
		Seed: 1, Members: 3, Clients: 1, Duration: 8 * time.Second, shape: small(),
		script: func(w *World) {
			campaign(w)
			w.after(3*time.Second, func() {
				l, other := w.members[0], w.members[1]
				w.cutOff(l.slot)
				l.pausedUntil = w.now + 3*time.Second
				life := l.incarnation
				w.operator.request(l, membership.Change{Op: membership.Remove, Member: membership.Member{ID: other.id}}, func(q *request) { asked = q })
				w.after(3*time.Second, func() { l.wake(life) })
				w.after(4*time.Second, w.net.repair)
			})
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if asked == nil || !errors.Is(asked.err, node.ErrUnhealthy) {
		t.Fatalf("request result = %+v, want ErrUnhealthy", asked)
	}
}

// A leader resumes after a pause. It knows that a learner had caught up, but not that the learner
// has since stopped. Promoting the learner would leave only one of two voters running. Found by
// seed 1795404939319584473.
func TestPausedLeaderDoesNotPromoteDeadLearner(t *testing.T) {
	var asked *request
	w := prepare(t, Options{
		Seed: 1, Members: 1, Clients: 1, Duration: 8 * time.Second, shape: small(),
		script: func(w *World) {
			l := w.members[0]
			w.after(time.Second, func() {
				admit(w, "http://new:2380", true, func(id uint64) {
					w.after(2*time.Second, func() {
						l.pausedUntil = w.now + 3*time.Second
						life := l.incarnation
						w.after(3*time.Second, func() { l.wake(life) })
						w.operator.request(l, membership.Change{Op: membership.Promote, Member: membership.Member{ID: id}}, func(q *request) { asked = q })
						// Stop the learner before the paused leader gets to read the learner's
						// messages.
						w.after(time.Second, w.memberOf(id).retire)
					})
				})
			})
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if asked == nil || !errors.Is(asked.err, node.ErrLearnerNotReady) {
		t.Fatalf("request result = %+v, want ErrLearnerNotReady", asked)
	}
}

// Found by seed 1795386514697609844. In a cluster of two, the lagging member loses power after
// storing a checkpoint but before acknowledging it. It restarts at the leader's index, and the
// leader offers the same checkpoint again. Nothing can be committed until the member acknowledges
// it.
func TestMemberAcknowledgesCheckpointItAlreadyHas(t *testing.T) {
	s := small()
	s.lax = true // allows removing the third member while the second is down
	w := prepare(t, Options{
		Seed: 1, Members: 3, Clients: 2, Duration: 8 * time.Second, shape: s,
		script: func(w *World) {
			leads, lags, leaves := w.members[0], w.members[1], w.members[2]
			campaign(w)
			w.noBreaks = true
			w.after(500*time.Millisecond, func() { w.cutOff(lags.slot) })
			w.after(2*time.Second, func() {
				w.operator.request(leads, membership.Change{Op: membership.Remove, Member: membership.Member{ID: leaves.id}}, func(q *request) {
					leaves.retire()
					leads.save(leads.n.View())
					w.net.repair()
				})
			})
			// Make the member exit after it renames the checkpoint file but before it syncs the
			// directory.
			lags.failNext(vfs.OpSyncDir, "checkpoints", errEIO)
			var watch func()
			watch = func() {
				if names, _ := lags.mem.ReadDir("data/checkpoints"); len(names) < 2 {
					w.after(time.Millisecond, watch)
					return
				}
				lags.crash(killed)
				lags.disk.fail = nil
				lags.startIn(10 * time.Millisecond)
			}
			w.after(3*time.Second, watch)
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if w.stats.Seen["checkpoint received"] == 0 {
		t.Fatal("no checkpoint was sent")
	}
}

// onceListed polls m's member list and calls then() as soon as an entry satisfies the predicate. If
// the listed argument is false, it instead waits until no entry does. The callback runs before any
// response to the membership change arrives.
func onceListed(w *World, m *member, is func(membership.Member) bool, listed bool, then func()) {
	if slices.ContainsFunc(m.n.View().Members, is) != listed {
		w.after(10*time.Microsecond, func() { onceListed(w, m, is, listed, then) })
		return
	}
	then()
}

// The type moving describes a scenario with three members, in which member 1 changes its peer URL.
// The leader, member 0, stops as soon as it applies the change, before it responds to the request.
// Member 1 no longer listens on its old URL.
type moving struct {
	lags    int  // the follower that has not received the change
	restart bool // both followers also lose power and restart
}

func (c moving) play(o *Options) {
	const url = "http://moved:2380"
	o.Members, o.Clients, o.Duration, o.shape, o.think = 3, 1, 16*time.Second, small(), time.Minute
	o.script = func(w *World) {
		campaign(w)
		leads, moves := w.members[0], w.members[1]
		was, moved := moves.urls[0], false
		fall := func() {
			moved = true
			w.net.unlisten(was, moves)
			w.net.repair()
			leads.crash(killed)
			for _, m := range w.members[1:] {
				if c.restart {
					m.crash(crashMode(vfs.CrashDrop))
					m.startIn(10 * time.Millisecond)
				}
			}
		}
		w.after(time.Second, func() {
			w.cutOff(c.lags)
			w.net.listen(url, moves)
			change := membership.Change{Op: membership.UpdatePeer, Member: membership.Member{ID: moves.id, PeerURLs: []string{url}}}
			w.operator.request(leads, change, nil)
			onceListed(w, leads, func(p membership.Member) bool { return p.PeerURLs[0] == url }, true, fall)
		})
		mustBeLedWithout(w, leads, 8*time.Second, &moved)
	}
}

// mustBeLedWithout schedules a check for the given time. By then *done must be true, and the
// cluster must have a leader even though the member named lost is down. After the check, that
// member is restarted.
func mustBeLedWithout(w *World, lost *member, at time.Duration, done *bool) {
	w.after(at, func() {
		if !*done || w.leader() == nil {
			w.fail("change done = %v, has leader = %v", *done, w.leader() != nil)
		}
		lost.startIn(0)
	})
}

// Found by seed 1795412641844833767. Neither surviving member knows that the URL change is
// committed, and only one has it in its log. They must still find each other.
func TestMemberIsReachedAtUncommittedPeerURL(t *testing.T) {
	for name, c := range map[string]moving{
		"dialed by the up-to-date follower":              {lags: 1},
		"dialed by the up-to-date follower, restarted":   {lags: 1, restart: true},
		"dialed by the lagging follower":                 {lags: 2},
		"dialed by the lagging follower, both restarted": {lags: 2, restart: true},
	} {
		t.Run(name, func(t *testing.T) { mustRun(t, c.play) })
	}
}

// The cluster has lost its quorum, because a voter was added for which no host is running. In
// addition, a learner's host is lost. Found by seed 1795391964691929025.
func TestOperatorRestoresQuorumBeforeRemoving(t *testing.T) {
	w := prepare(t, Options{
		Seed: 1, Members: 1, Clients: 1, Duration: 6 * time.Second, shape: small(),
		script: func(w *World) {
			campaign(w)
			w.after(time.Second, func() {
				m := w.members[0]
				host := w.newHost("http://h1:2380", "m1", map[string][]string{m.cfg.Name: m.urls})
				host.startIn(0)
				learner := membership.Member{ID: 5, PeerURLs: []string{"http://h1:2380"}, IsLearner: true}
				w.operator.request(m, membership.Change{Op: membership.AddLearner, Member: learner}, nil)
				w.after(3*time.Second, func() {
					if host.id != learner.ID {
						w.fail("the host has ID %x, want 5", host.id)
					}
					host.retire()
					voter := membership.Member{ID: 7, PeerURLs: []string{"http://h2:2380"}}
					w.operator.request(m, membership.Change{Op: membership.AddVoter, Member: voter}, nil)
				})
			})
		},
	})
	if err := w.run(); err != nil {
		t.Fatal(err)
	}
	if w.memberOf(7) == nil || w.oracle.roster.lookup(5) != nil {
		t.Fatalf("the members are %+v", w.oracle.roster.members)
	}
}

// A membership change takes effect only when it is applied. In this test the leader is lost right
// after acknowledging a change, which the other members have logged but not applied. A majority
// must still apply the change, even if those members lose power and the removed member has stopped.
func TestAnAcknowledgedChangeCountsAfterAPowerCutWithoutTheLeader(t *testing.T) {
	for name, c := range map[string]leaderLost{"promotion": {2, promotesLast}, "removal": {4, removesLast}} {
		t.Run(name, func(t *testing.T) { mustRun(t, c.play) })
	}
}

func promotesLast(w *World) membership.Change {
	return membership.Change{Op: membership.Promote, Member: membership.Member{ID: w.members[len(w.members)-1].id}}
}

func removesLast(w *World) membership.Change {
	return membership.Change{Op: membership.Remove, Member: membership.Member{ID: w.members[len(w.members)-1].id}}
}

// leaderLost is a scenario in which the leader is lost right after it acknowledges a change.
type leaderLost struct {
	members int // number of voters; if it is 2, the scenario also adds a learner
	change  func(w *World) membership.Change
}

func (c leaderLost) play(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = c.members, 1, 16*time.Second, small(), time.Minute
	// Disable the strict reconfiguration checks, because no member has been connected long enough
	// to pass them.
	o.shape.lax = true
	o.script = func(w *World) {
		campaign(w)
		a, accepted := w.members[0], false
		if c.members == 2 {
			w.after(time.Second, func() {
				l := w.newHost("http://h1:2380", "m2", map[string][]string{a.cfg.Name: a.urls})
				add := membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: 7, PeerURLs: []string{"http://h1:2380"}, IsLearner: true}}
				w.operator.request(a, add, func(*request) { l.startIn(0) })
			})
		}
		w.after(4*time.Second, func() {
			w.operator.request(a, c.change(w), func(q *request) {
				accepted = q.accepted()
				a.crash(killed)
				for _, m := range w.members[1:] {
					if q.change.Op == membership.Remove && m.id == q.change.Member.ID {
						m.retire()
						continue
					}
					m.crash(crashMode(vfs.CrashDrop))
					m.startIn(10 * time.Millisecond)
				}
			})
		})
		mustBeLedWithout(w, a, 12*time.Second, &accepted)
	}
}

// Found by seed 1795414957838888623. The only member that responds to a joining host is unaware of
// its own removal, and the peer URLs in its member list are out of date.
func TestOperatorRefreshesPeersOfRejectedHost(t *testing.T) {
	w := mustRun(t, func(o *Options) {
		o.Members, o.Clients, o.Duration, o.shape = 3, 1, 12*time.Second, small()
		o.shape.lax = true
		o.script = func(w *World) {
			a, b, c := w.members[0], w.members[1], w.members[2]
			campaign(w)
			w.after(time.Second, func() { w.cutOff(c.slot) })
			w.after(1100*time.Millisecond, func() {
				requestUntilApplied(w, membership.Change{Op: membership.Remove, Member: membership.Member{ID: c.id}}, func() {
					depart(w, a, "http://h10:2380", func() {
						depart(w, b, "http://h11:2380", func() {
							w.net.repair()
							host := w.newHost("http://h12:2380", "m3", map[string][]string{c.cfg.Name: c.urls})
							host.startIn(0)
							learner := membership.Member{ID: 7, PeerURLs: []string{"http://h12:2380"}, IsLearner: true}
							w.operator.request(a, membership.Change{Op: membership.AddLearner, Member: learner}, nil)
						})
					})
				})
			})
		}
	})
	if w.memberOf(7) == nil {
		t.Fatalf("the members are %+v", w.oracle.roster.members)
	}
}

// depart changes a member's peer URL and releases the old one.
func depart(w *World, m *member, url string, then func()) {
	was := m.urls[0]
	w.net.listen(url, m)
	requestUntilApplied(w, membership.Change{Op: membership.UpdatePeer, Member: membership.Member{ID: m.id, PeerURLs: []string{url}}}, func() {
		w.net.unlisten(was, m)
		then()
	})
}
