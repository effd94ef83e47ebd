package simtest

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/overload"
)

// In a mild run, at most one member or link is faulty at a time (or two of five members). Sometimes
// all members are also slow to apply entries. A lease that is renewed through a healthy member must
// survive such a run, whatever happens to the leader. Each renewal must also be answered before the
// lease's TTL runs out.
//
// Runs with harsher faults check only that acknowledged renewals are honored. They cannot tell
// whether a lease was lost because of a fault or because of a bug.

// A leaseHolder is a client that depends on one lease, like the holder of a lock. Like etcd's
// client, it renews the lease at intervals of a third of the TTL, with at most one renewal in
// flight.
type leaseHolder struct {
	w     *World
	lease int64
	ttl   time.Duration
}

// renewTimeout is how long a leaseHolder waits for a response. Members use the same timeout.
const renewTimeout = 7 * time.Second

// isMild reports whether the options select a mild run, which injects only faults that the cluster
// must tolerate. One in eight of the large seeds that soak tests use gives a mild run. The small
// seeds of TestMutants give one only if o.mild is set.
func isMild(o Options) bool {
	return o.mild || o.Seed > 1<<32 && o.Seed%8 == 0 && o.script == nil && o.kinds == nil && !o.NoFaults
}

// initMild prepares a mild run.
func (w *World) initMild() {
	w.opts.Members = max(w.opts.Members, 3) // enough to tolerate one fault
	w.kinds, w.shape.churn = w.enabledKinds(mildFaults()), false
	for i := range 3 {
		k := &leaseHolder{w: w, lease: int64(i+1) << 48, ttl: 8 * time.Second}
		w.after(3*time.Second, k.grant)
	}
}

// healthyMember returns a random running member that has no fault.
func (w *World) healthyMember() *member {
	for {
		if m := w.randomHost(); !m.faulty && m.up() {
			return m
		}
	}
}

func (k *leaseHolder) grant() {
	k.lease++ // use a new ID, because the previous attempt may have succeeded
	f := k.w.leases.of(k.lease)
	f.ttl, f.lastTry = k.ttl, k.w.now
	k.send(func(m *member, id uint64) {
		m.propose(id, machine.LeaseGrant, &pb.LeaseGrantRequest{ID: k.lease, TTL: int64(k.ttl / time.Second)})
	}, k.grant)
}

func (k *leaseHolder) renew() {
	k.w.leases.of(k.lease).lastTry = k.w.now
	k.send(func(m *member, id uint64) {
		m.step(func(s *node.Stepper) { s.Renew(id, k.lease) })
	}, k.renew)
}

// send runs one request and schedules the next renewal if it succeeds. It calls retry if the
// request fails or times out, or if the member becomes faulty.
func (k *leaseHolder) send(start func(*member, uint64), retry func()) {
	w := k.w
	f := w.leases.of(k.lease)
	if w.calm {
		f.mustLive = false // the client stops renewing, so the lease is now allowed to expire
		return
	}
	if w.now < w.crowded {
		w.after(tick, retry)
		return
	}
	m, called, over := w.healthyMember(), w.now, false
	life, id := m.incarnation, m.newID()
	m.waiting[id] = func(o outcome) {
		if over {
			return
		}
		over = true
		if o.err != nil {
			if !f.mustLive {
				// grant a new lease, since this one may have expired before its first renewal.
				retry = k.grant
			}
			w.after(500*time.Millisecond, retry)
			return
		}
		// The lease must stay alive only once it has been renewed. o.applied is true for the grant
		// and false for a renewal.
		f.mustLive = !o.applied
		w.leases.promised(w, k.lease, k.ttl, called)
		w.after(k.ttl/3, k.renew)
	}
	var poll func()
	poll = func() {
		if f.mustLive && w.now > max(f.validUntil, w.busy) {
			w.fail("the holder of lease %x got no response from healthy members for %v", k.lease, k.ttl)
		}
		switch {
		case over:
		case m.incarnation != life || m.faulty || w.now-called > renewTimeout || w.calm:
			over = true
			retry()
		default:
			w.after(tick, poll)
		}
	}
	w.after(tick, poll)
	start(m, id)
}

// writeNow proposes a write on m. The member must accept the write even if the cluster briefly has
// no leader.
func (w *World) writeNow(m *member) {
	if !m.up() {
		return
	}
	id := m.newID()
	m.waiting[id] = func(o outcome) {
		if neverHappened(o.err) {
			w.fail("a write on %s during a leadership transfer failed with %v", m.name, o.err)
		}
	}
	m.proposeEncoded(id, machine.Noop, nil)
}

// mustNotLead fails the run if m is still the leader of the given term. It is called once a disk
// write of m has been stuck long enough for the healthy members to elect another leader.
func (m *member) mustNotLead(term uint64) {
	if hangs := m.w.now - m.writeStart; m.writing && hangs > 3*electionTicks*tick && m.n.Step.Term() == term && m.n.Step.Role() == raft.StateLeader {
		m.w.fail("%s is still the leader although a disk write has been stuck for %v", m.name, hangs)
	}
}

// load describes the clients that wait for each member.
func (w *World) load() (s overload.Sample) {
	if w.now < w.crowded && !w.calm {
		s.Handshakes = overload.Hosts
	}
	return s
}

// markFaulty marks the member as unreliable for d.
func (m *member) markFaulty(d time.Duration) {
	m.faulty = true
	m.w.after(d, func() { m.faulty = false })
}

// recovery is the fault-free interval between two mild faults.
const recovery = 3 * time.Second

// mildFaults returns the kinds of fault for a mild run. Each fault is injected only after the
// cluster has recovered from the previous fault.
func mildFaults() []faultKind {
	one := func(name string, weight int, from, to time.Duration, do func(w *World, m *member, d time.Duration)) faultKind {
		return faultKind{name, weight, func(w *World, m *member) bool {
			if w.now < w.quiet || !m.up() {
				return false
			}
			d := w.between(from, to)
			w.quiet = w.now + d + recovery
			w.net.cancelDrops()
			m.markFaulty(d)
			do(w, m, d)
			if len(w.members) > 4 && w.chance(0.5) { // five members tolerate two failures
				another := w.healthyMember()
				another.markFaulty(d)
				w.crashFor(another, d)
			}
			return true
		}}
	}
	return []faultKind{
		one("disk hangs", 6, 4*time.Second, 15*time.Second, func(w *World, m *member, d time.Duration) {
			m.slow = d // delays the next write by d
			w.after(200*time.Millisecond, func() { m.slow = 0 })
			life := m.incarnation
			// Check only that the member steps down from the term that is current after one second.
			// If it is elected in a later term, it may not have had time to step down.
			w.after(time.Second, func() {
				m.do(life, func() {
					term := m.n.Step.Term()
					w.after(3*time.Second, func() { m.do(life, func() { m.mustNotLead(term) }) })
				})
			})
		}),
		one("one message lost", 6, time.Millisecond, 2*time.Millisecond, func(w *World, m *member, _ time.Duration) {
			// Count the member as healthy: one lost message must not affect its clients.
			m.faulty = false
			for _, o := range w.members {
				if o != m {
					w.net.links[o.slot][m.slot].loseNext, w.net.links[m.slot][o.slot].loseNext = w.chance(0.5), w.chance(0.5)
				}
			}
		}),
		one("much to apply", 5, 5*time.Second, 14*time.Second, func(w *World, one *member, d time.Duration) {
			one.faulty, w.busy = false, w.now+d+12*time.Second
			for _, m := range w.members {
				m.lag = d // delays each member's next apply
			}
			// The write gives the members an entry to apply. A new cluster needs none, and would
			// rightly refuse it: it holds all writes until it has applied its history ID.
			isNew := w.now < 10*time.Second && one.up() && !one.n.View().History.Known()
			if !isNew {
				w.writeNow(one)
			}
			w.after(100*time.Millisecond, func() {
				for _, m := range w.members {
					m.lag = 0
				}
			})
		}),
		one("overload", 2, 9*time.Second, 14*time.Second, func(w *World, m *member, d time.Duration) {
			m.faulty, w.crowded, w.busy = false, w.now+d, w.now+d+recovery
		}),
		one("short crash", 2, 100*time.Millisecond, 3*time.Second, func(w *World, m *member, d time.Duration) { w.crashFor(m, d) }),
		one("short pause", 3, 100*time.Millisecond, 6*time.Second, func(w *World, m *member, d time.Duration) {
			m.pausedUntil = w.now + d
			m.wakeIn(d)
		}),
		one("hand-over", 3, time.Millisecond, 2*time.Millisecond, func(w *World, m *member, _ time.Duration) {
			m.faulty = false
			l := w.leader()
			if l == nil {
				return
			}
			l.step(transferLeadership)
			for _, m := range w.members {
				w.writeNow(m)
			}
		}),
	}
}
