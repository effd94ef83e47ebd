package simtest

import (
	"errors"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
)

// pairAt is when the scenarios of this file begin. The first member leads until then.
const pairAt = 4 * time.Second

// idlePair configures an idle run that calls play with the leader and the last member, which may be an
// added learner. That member has passed a read barrier, so its requests name its term.
func idlePair(voters int, learner bool, play func(w *World, leader, follower *member)) func(*Options) {
	return func(o *Options) {
		o.Members, o.Clients, o.Watchers, o.shape = voters, 1, 1, small()
		o.Duration, o.think = pairAt+800*time.Millisecond, 30*time.Second
		o.shape.keepBytes, o.shape.lax = 1<<20, true
		o.script = func(w *World) {
			last := func() *member { return w.members[len(w.members)-1] }
			campaign(w)
			if learner {
				w.after(time.Second, func() { admit(w, "http://new:2380", true, func(uint64) {}) })
			}
			w.after(pairAt-time.Second, func() { last().read(last().newID()) })
			w.after(pairAt+tick/5, func() { play(w, w.members[0], last()) })
		}
	}
}

// once calls then as soon as the condition holds, unless the faults have ended.
func once(w *World, holds func() bool, then func()) {
	if holds() {
		then()
	} else if !w.calm {
		w.after(50*time.Microsecond, func() { once(w, holds, then) })
	}
}

func sever(w *World, a, b *member) {
	w.net.links[a.slot][b.slot].cut, w.net.links[b.slot][a.slot].cut = true, true
}

// writeThenAsk writes through the new leader, and then reads and renews through a follower of the old one.
func writeThenAsk(leader, follower *member) {
	w, write := leader.w, leader.newID()
	ask := func() {
		read, renewal, acked := follower.newID(), follower.newID(), w.acked
		follower.waiting[read] = func(o outcome) {
			if o.err == nil {
				w.oracle.read(w, follower, o.view, acked, []string{"new"})
			}
		}
		follower.waiting[renewal] = func(o outcome) {
			if !w.calm {
				w.after(tick, func() { w.fail("a deposed leader answered a renewal with %v", o.err) })
			}
		}
		follower.read(read)
		follower.step(func(s *node.Stepper) { s.Renew(renewal, 1) })
		w.stats.Seen["asked a deposed leader"]++
	}
	leader.waiting[write] = func(o outcome) {
		w.acked = max(w.acked, o.res.Rev)
		w.after(0, ask)
	}
	leader.propose(write, machine.Put, &pb.PutRequest{Key: []byte("new")})
}

// splitOff separates the leader and one follower from the others, which elect a leader at once.
func splitOff(w *World, leader, follower *member) {
	for _, m := range w.members[1 : len(w.members)-1] {
		sever(w, m, leader)
		sever(w, m, follower)
		w.after(5*time.Millisecond, func() { m.loseStream(m.incarnation, leader, true) })
	}

	successor := func() *member { return w.memberOf(w.members[1].n.Step.Leader()) }
	elected := func() bool { return w.members[1].n.Step.Leader() != 0 && successor() != leader }
	once(w, elected, func() { writeThenAsk(successor(), follower) })
}

// splitOffWhilePromoting is splitOff with a promotion of the follower that cannot be committed.
func splitOffWhilePromoting(w *World, leader, learner *member) {
	splitOff(w, leader, learner)
	promote := membership.Change{Op: membership.Promote, Member: membership.Member{ID: learner.id}}
	w.operator.request(leader, promote, nil)
}

// transferUnseen replaces the leader without the follower's knowledge. The old leader stores the new
// one's first two entries together, and does not learn that they are committed.
func transferUnseen(w *World, leader, follower *member) {
	successor := w.members[1]
	link := &w.net.links[successor.slot][leader.slot]
	sever(w, successor, follower)
	leader.step(func(s *node.Stepper) { s.TransferLeader(successor.id) })

	once(w, func() bool { return successor.n.Step.Leader() == successor.id }, func() {
		link.cut = true
		w.after(10*time.Millisecond, func() { link.cut = false })
		writeThenAsk(successor, follower)

		written := leader.written
		once(w, func() bool { return leader.written > written }, func() { link.cut = true })
	})
}

func TestADeposedLeaderAnswersNoFollowersReadOrRenewal(t *testing.T) {
	for name, kind := range map[string]func(*Options){
		"it has voted for its successor": idlePair(3, false, transferUnseen),
		"five voters":                    idlePair(5, false, splitOff),
		"a learner":                      idlePair(3, true, splitOff),
		"a learner being promoted":       idlePair(3, true, splitOffWhilePromoting),
	} {
		t.Run(name, func(t *testing.T) {
			if mustRun(t, kind).stats.Seen["asked a deposed leader"] != 1 {
				t.Error("the scenario did not reach the follower's requests")
			}
		})
	}
}

// The follower has acknowledged the revocation, which the leader has yet to apply.
func TestAFollowersRenewalFailsAfterItsRevocation(t *testing.T) {
	const lease = 1 << 50
	var got error
	mustRun(t, idlePair(3, false, func(w *World, leader, follower *member) {
		grant, revoke, renewal := follower.newID(), follower.newID(), follower.newID()
		follower.waiting[revoke] = func(outcome) {
			w.after(0, func() { follower.step(func(s *node.Stepper) { s.Renew(renewal, lease) }) })
		}
		follower.waiting[renewal] = func(o outcome) { got = o.err }

		w.leases.of(lease).revoked = true
		follower.propose(grant, machine.LeaseGrant, &pb.LeaseGrantRequest{ID: lease, TTL: 5})
		w.after(tick, func() {
			leader.lag = tick
			follower.propose(revoke, machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: lease})
		})
	}))
	if !errors.Is(got, node.ErrLeaseNotFound) {
		t.Errorf("the renewal ended with %v, want ErrLeaseNotFound", got)
	}
}

// countMessages reports the messages that one request causes. It must be called soon after a tick, and
// reports a tick later. It waits until no member applies entries, and counts no tick's heartbeats.
func countMessages(m *member, start func(id uint64), report func(int64)) {
	w := m.w
	if slices.ContainsFunc(w.members, func(p *member) bool { return p.applying }) {
		w.after(tick, func() { countMessages(m, start, report) })
		return
	}

	id, before := m.newID(), w.stats.Messages
	m.waiting[id] = func(outcome) {}
	start(id)
	w.after(tick/2, func() {
		if m.waiting[id] != nil {
			w.fail("the request on %s has no answer", m.name)
		}
		sent := w.stats.Messages - before
		w.after(tick/2, func() { report(sent) })
	})
}

func TestAFollowersReadOrRenewalTakesTwoMessagesAmongThreeVoters(t *testing.T) {
	for name, c := range map[string]struct {
		voters  int
		learner bool
		level   machine.Level
		want    int64
	}{
		"two voters":           {2, false, machine.Latest, 2},
		"three voters":         {3, false, machine.Latest, 2},
		"five voters":          {5, false, machine.Latest, 10},
		"a learner":            {3, true, machine.Latest, 8},
		"the previous release": {3, false, machine.PairSince - 1, 6},
	} {
		t.Run(name, func(t *testing.T) {
			var read, renewal int64
			opts := Options{Seed: 1}
			idlePair(c.voters, c.learner, func(w *World, _, m *member) {
				renew := func(id uint64) { m.step(func(s *node.Stepper) { s.Renew(id, 1) }) }
				countMessages(m, m.read, func(n int64) {
					read = n
					countMessages(m, renew, func(n int64) { renewal = n })
				})
			})(&opts)

			w := prepare(t, opts)
			w.onMember = func(m *member) { m.cfg.Machine.Speaks = c.level }
			if err := w.run(); err != nil {
				t.Fatal(err)
			}
			if read != c.want || renewal != c.want {
				t.Errorf("a read took %d messages and a renewal %d, want %d", read, renewal, c.want)
			}
		})
	}
}
