package simtest

import (
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// lostExpiry is a script that isolates the leader after it has proposed a lease expiry. Renewals of
// the lease then wait for a quorum that is unreachable.
//
// If the field stall is set, the followers' disks stall first, so the next leader inherits the
// proposed expiry. The renewals then wait for the outcome of that expiry instead.
type lostExpiry struct {
	stall    bool
	granted  bool
	answered int // number of renewals that got a response
}

const (
	lostLease = 77
	lostTTL   = 2 // seconds
	renewals  = 5
)

func (s *lostExpiry) play(w *World) {
	*s = lostExpiry{stall: s.stall}
	l := w.members[0]
	campaign(w)
	cut, first := 2450*time.Millisecond, 2500*time.Millisecond
	if s.stall {
		// Start renewing later, because an earlier renewal would prevent the expiry.
		cut, first = 3200*time.Millisecond, 2700*time.Millisecond
		slow := func(d time.Duration) func() {
			return func() { w.members[1].slow, w.members[2].slow = d, d }
		}
		w.after(2450*time.Millisecond, slow(1500*time.Millisecond))
		w.after(cut, slow(0))
	}
	ask := func(do func(ticket uint64), then func(outcome)) {
		if !l.up() {
			return
		}
		ticket, called := l.newID(), w.now
		l.waiting[ticket] = func(o outcome) {
			then(o)
			if o.err == nil {
				w.leases.promised(w, lostLease, lostTTL*time.Second, called)
			}
		}
		do(ticket)
	}
	w.after(500*time.Millisecond, func() {
		ask(func(ticket uint64) {
			l.propose(ticket, machine.LeaseGrant, &pb.LeaseGrantRequest{ID: lostLease, TTL: lostTTL})
		}, func(o outcome) { s.granted = o.err == nil })
	})
	w.after(cut, func() { w.cutOff(0) })
	for i := range renewals {
		w.after(first+time.Duration(i)*100*time.Millisecond, func() {
			ask(func(ticket uint64) { l.step(func(st *node.Stepper) { st.Renew(ticket, lostLease) }) }, func(outcome) { s.answered++ })
		})
	}
	w.after(6*time.Second, w.net.repair)
}

func TestDeposedLeaderAnswersRenewalsOfExpiringLease(t *testing.T) {
	for _, stall := range []bool{false, true} {
		s := lostExpiry{stall: stall}
		w := prepare(t, Options{Seed: 9, Members: 3, Clients: 2, Duration: 9 * time.Second, shape: small(), script: s.play})
		if err := w.run(); err != nil {
			t.Fatal(err)
		}
		s.check(t, w)
	}
}

func (s *lostExpiry) check(t *testing.T, w *World) {
	t.Helper()
	if !s.granted || s.answered != renewals {
		t.Errorf("granted: %v; %d of %d renewals were answered", s.granted, s.answered, renewals)
	}
	if w.leases.of(lostLease).endedAt == 0 {
		t.Error("the lease did not expire")
	}
}

// fullDisk is a script in which a member runs out of disk space, first for a checkpoint and later
// for its log.
type fullDisk struct {
	saved   bool // the checkpoint succeeded despite the full disk
	lived   bool // the member survived the failed checkpoint
	stopped bool // the member stopped when its log could not grow
}

func (s *fullDisk) play(w *World) {
	*s = fullDisk{}
	m := w.members[0]
	campaign(w)
	w.after(500*time.Millisecond, func() {
		m.fillDisk(100)
		if m.up() {
			life, failed := m.incarnation, w.stats.Seen["checkpoint failed"]
			m.save(m.n.View())
			s.saved, s.lived = w.stats.Seen["checkpoint failed"] == failed, m.incarnation == life
		}
		if m.up() {
			m.freeDisk() // free the space before the log needs more
		}
	})
	w.after(600*time.Millisecond, m.freeDisk)
	w.after(650*time.Millisecond, func() { checkpointAll(w) })
	w.after(700*time.Millisecond, func() { m.fillDisk(10) })
	w.after(2500*time.Millisecond, func() {
		s.stopped = !m.up()
		m.freeDisk()
	})
}

// Once space is available again, the member must restart with everything that it acknowledged.
func TestAFullDiskFailsCheckpointsAndStopsTheMemberOnlyWhenTheLogCannotGrow(t *testing.T) {
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			var s fullDisk
			w := prepare(t, Options{Seed: 4, Members: members, Clients: 3, Duration: 4 * time.Second, think: 20 * time.Millisecond, shape: small(), script: s.play})
			if err := w.run(); err != nil {
				t.Fatal(err)
			}
			s.check(t)
		})
	}
}

func (s *fullDisk) check(t *testing.T) {
	t.Helper()
	if s.saved || !s.lived {
		t.Errorf("with a full disk: checkpoint written = %v, member survived = %v", s.saved, s.lived)
	}
	if !s.stopped {
		t.Error("the member kept running although its log could not grow")
	}
}

// TestEveryCrashPointOfNamedScripts runs scenarios that caused bugs in other systems. It repeats
// each one for every I/O of an affected member, and cuts the power at that I/O. TestEveryCrashPoint
// and the membership tests cover more such scenarios.
func TestEveryCrashPointOfNamedScripts(t *testing.T) {
	if *seedFlag != 0 || *soakFlag != 0 {
		return
	}
	for i := range 4 {
		slot, stall := i%2, i >= 2
		t.Run(fmt.Sprintf("expiries proposed by a leader that loses leadership, m%d, disks stall: %v", slot, stall), func(t *testing.T) {
			s := lostExpiry{stall: stall}
			crashEverywhere(t, Options{Seed: 9, Members: 3, Clients: 2, Duration: 9 * time.Second, shape: small(), script: s.play}, slot, 15, func(w *World) { s.check(t, w) })
		})
	}
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprintf("full disk during a checkpoint, one of %d", members), func(t *testing.T) {
			var s fullDisk
			crashEverywhere(t, Options{Seed: 4, Members: members, Clients: 3, Duration: 4 * time.Second, think: 20 * time.Millisecond, shape: small(), script: s.play}, 0, 15, func(*World) { s.check(t) })
		})
	}
}
