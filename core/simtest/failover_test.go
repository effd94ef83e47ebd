package simtest

import (
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// faultAt is when a scripted failover begins. The first member leads until then.
const faultAt = 2 * time.Second

// failover configures a run in which the fault hits the leader.
func failover(members int, fault func(w *World, leader *member)) func(*Options) {
	return func(o *Options) {
		o.Members, o.Clients, o.Watchers, o.Duration, o.shape = members, 1, 1, faultAt+6*time.Second, small()
		o.shape.keepBytes, o.shape.checkpoints, o.shape.drift = 1<<20, 0, 0.02
		o.script = func(w *World) {
			campaign(w)
			keepOrder(w)
			w.after(faultAt+w.between(0, tick), func() { fault(w, w.members[0]) })
			for _, m := range w.members[1:] {
				w.after(faultAt-tick, func() { writeInOrder(m, faultAt+2*time.Second) })
			}
		}
	}
}

// keepOrder gives each link a fixed delay, so that it keeps the order of its frames, as TCP does.
func keepOrder(w *World) {
	for _, links := range w.net.links {
		for i := range links {
			delay := w.between(links[i].lo, links[i].hi)
			links[i].lo, links[i].hi = delay, delay
		}
	}
}

// writeInOrder submits a put every 10 ms, without waiting for the last. The run fails unless all of them
// succeed in their order.
func writeInOrder(m *member, until time.Duration) {
	w, sent, done := m.w, 0, 0
	for at := w.now; at < until; at += 10 * time.Millisecond {
		w.after(at-w.now, func() {
			id, number := m.newID(), sent
			sent++
			m.waiting[id] = func(o outcome) {
				if o.err != nil || number != done {
					w.fail("write %d on %s ended with %v after %d others", number, m.name, o.err, done)
				}
				done++
			}
			m.propose(id, machine.Put, &pb.PutRequest{Key: []byte(m.name), Value: fmt.Append(nil, number)})
		})
	}
	w.after(until+3*time.Second-w.now, func() {
		if done != sent {
			w.fail("%d of %d writes on %s have no answer", sent-done, sent, m.name)
		}
	})
}

// succeededWithin fails the run unless the other members elect a leader between two times from now.
func succeededWithin(old *member, earliest, latest time.Duration) {
	w, term := old.w, old.n.Step.Term()
	w.after(earliest, func() { mustBeInTerm(w, term) })
	w.after(latest, func() {
		for _, m := range w.members {
			if m != old && (m.n.Step.Leader() == 0 || m.n.Step.Leader() == old.id) {
				w.fail("%s has no new leader after %v", m.name, latest)
			}
		}
	})
}

func mustBeInTerm(w *World, term uint64) {
	for _, m := range w.members {
		if m.up() && m.n.Step.Term() != term {
			w.fail("%s is in term %d, want %d", m.name, m.n.Step.Term(), term)
		}
	}
}

func killLeader(_ *World, l *member) {
	succeededWithin(l, 0, 30*time.Millisecond)
	l.crash(killed)
}

func freezeLeader(w *World, l *member) {
	succeededWithin(l, 950*time.Millisecond, 1200*time.Millisecond)
	l.pausedUntil = w.now + 1500*time.Millisecond
	l.wakeIn(1500 * time.Millisecond)
}

func cutOffLeader(w *World, l *member) {
	succeededWithin(l, 950*time.Millisecond, 1200*time.Millisecond)
	w.cutOff(l.slot)
}

func runSeeds(t *testing.T, kind func(*Options)) {
	t.Helper()
	for seed := range uint64(10) {
		t.Run(fmt.Sprint("seed=", seed+1), func(t *testing.T) {
			mustRun(t, func(o *Options) {
				o.Seed = seed + 1
				kind(o)
			})
		})
	}
}

func TestAFailedLeaderIsReplacedAtOnceAndTheOthersWritesSucceed(t *testing.T) {
	for name, fault := range map[string]func(*World, *member){
		"killed": killLeader, "frozen": freezeLeader, "cut off": cutOffLeader,
	} {
		for _, members := range []int{3, 5} {
			t.Run(fmt.Sprint(name, " of ", members), func(t *testing.T) { runSeeds(t, failover(members, fault)) })
		}
	}
}

func TestALiveLeaderStaysAndNoWriteWaitsOutItsTimeout(t *testing.T) {
	for name, fault := range map[string]func(*World, *member){
		"all streams are reset after a flap": func(w *World, l *member) {
			for _, m := range w.members[1:] {
				w.breakConnections(l, m, 300*time.Millisecond, false)
			}
		},
		"one follower takes it for dead": func(w *World, l *member) {
			w.breakConnections(l, w.members[1], 300*time.Millisecond, true)
		},
		"it is silent for less than the timeout": func(w *World, l *member) {
			for _, m := range w.members[1:] {
				w.breakConnections(l, m, 850*time.Millisecond, false)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSeeds(t, func(o *Options) {
				failover(3, func(w *World, l *member) {
					term := l.n.Step.Term()
					w.after(3*time.Second, func() { mustBeInTerm(w, term) })
					fault(w, l)
				})(o)
			})
		})
	}
}

// staleForward delays a follower's write until its leader has lost and regained the leadership. The
// follower has proposed that write to the leader in between.
func staleForward(o *Options) {
	o.Members, o.Clients, o.Watchers, o.Duration, o.shape = 3, 1, 1, faultAt+3*time.Second, small()
	o.think = time.Minute
	o.script = func(w *World) {
		first, second, writer := w.members[0], w.members[1], w.members[2]
		transfer := func(from, to *member) { from.step(func(s *node.Stepper) { s.TransferLeader(to.id) }) }
		campaign(w)
		w.after(faultAt, func() {
			link := &w.net.links[writer.slot][first.slot]
			link.lo, link.hi = 2*time.Second, 2*time.Second
			writer.propose(writer.newID(), machine.Put, &pb.PutRequest{Key: []byte("once")})
			*link = healthyLink()
			transfer(first, second)
		})
		w.after(faultAt+time.Second, func() { transfer(second, first) })
	}
}

func TestALeaderRefusesAWriteOfItsEarlierTerm(t *testing.T) { runSeeds(t, staleForward) }

// Each new leader would otherwise start every TTL again.
func TestALeaseExpiresAlthoughNoLeaderOutlastsItsTTL(t *testing.T) {
	for _, term := range []time.Duration{700 * time.Millisecond, 3 * time.Second} {
		t.Run(fmt.Sprint(term), func(t *testing.T) { runSeeds(t, killedEvery(term)) })
	}
}

// killedEvery configures a run in which one lease is never renewed, and each leader is killed.
func killedEvery(term time.Duration) func(*Options) {
	const lease, ttl = 1 << 50, 5
	return func(o *Options) {
		o.Members, o.Clients, o.Watchers, o.Duration, o.shape = 3, 3, 1, 25*time.Second, small()
		o.leasesOnly = true
		o.script = func(w *World) {
			campaign(w)
			w.after(time.Second, func() {
				m := w.members[0]
				w.leases.promised(w, lease, ttl*time.Second, w.now)
				m.propose(m.newID(), machine.LeaseGrant, &pb.LeaseGrantRequest{ID: lease, TTL: ttl})
			})
			for at := faultAt; at < o.Duration; at += term {
				w.after(at, func() {
					if l := w.leader(); l != nil {
						l.crash(killed)
						l.startIn(tick)
					}
				})
			}
			w.after(o.Duration-tick, func() {
				if w.leases.of(lease).endedAt == 0 {
					w.fail("the lease has not expired")
				}
			})
		}
	}
}
