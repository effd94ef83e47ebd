package simtest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
)

// A faultKind is one kind of fault. Its do function injects the fault and reports whether it took
// effect.
type faultKind struct {
	name   string
	weight int
	do     func(w *World, m *member) bool
}

// faultKinds returns all kinds of fault. It is a function because a variable would form an
// initialization cycle.
func faultKinds() []faultKind {
	return append(operations(), []faultKind{
		{"crash", 16, func(w *World, m *member) bool {
			w.crashFor(m, w.between(10*time.Millisecond, 8*time.Second))
			return true
		}},
		{"crash of all", 4, func(w *World, _ *member) bool {
			for _, m := range w.members {
				w.crashFor(m, w.between(10*time.Millisecond, 3*time.Second))
			}
			return true
		}},
		{"power cut between I/Os", 12, func(w *World, m *member) bool {
			m.disk.cutAt = m.disk.changes + 1 + w.rng.IntN(30)
			return m.up()
		}},
		{"power cut during recovery", 5, func(w *World, m *member) bool {
			w.crashFor(m, w.between(10*time.Millisecond, time.Second))
			m.disk.cutAt = m.disk.changes + 1 + w.rng.IntN(30)
			return true
		}},
		{"sync error", 3, diskFault(vfs.OpSync, errEIO)},
		{"write error", 3, diskFault(vfs.OpWrite, errEIO)},
		{"short write", 2, diskFault(vfs.OpWrite, &vfs.ShortWrite{N: 700, Err: syscall.ENOSPC})},
		{"read error on start", 2, func(w *World, m *member) bool {
			w.crashFor(m, w.between(10*time.Millisecond, time.Second))
			m.failNext(vfs.OpRead, "", errEIO)
			return true
		}},
		{"full disk", 3, func(w *World, m *member) bool {
			m.fillDisk(w.rng.Int64N(64 << 10))
			w.after(w.between(500*time.Millisecond, 5*time.Second), m.freeDisk)
			return true
		}},
		{"bit rot at rest", 3, func(w *World, m *member) bool {
			w.crashFor(m, w.between(10*time.Millisecond, time.Second))
			return m.corruptFile()
		}},
		{"misdirected checkpoint write", 2, func(w *World, m *member) bool {
			if !m.up() || m.disk.damaged {
				return false
			}
			m.failNext(vfs.OpWrite, "checkpoints", &vfs.Misdirected{Off: w.rng.Int64N(8 << 10)})
			m.disk.mirror, m.disk.damaged = m.mem.Crash(w.rng, vfs.CrashKeep), true
			m.save(m.n.View())
			life := m.incarnation
			m.do(life, func() { w.crashFor(m, time.Second) })
			return true
		}},
		{"partition", 12, func(w *World, _ *member) bool {
			if !w.partition() {
				return false
			}
			w.after(w.between(500*time.Millisecond, 8*time.Second), w.net.repair)
			return true
		}},
		// cuts the link between two members only
		{"partial partition", 5, func(w *World, m *member) bool {
			o := w.randomHost()
			if o == m {
				return false
			}
			w.net.links[m.slot][o.slot].cut, w.net.links[o.slot][m.slot].cut = true, true
			w.after(w.between(500*time.Millisecond, 8*time.Second), w.net.repair)
			return true
		}},
		{"broken connections", 8, func(w *World, m *member) bool {
			d, gone := w.between(time.Millisecond, 600*time.Millisecond), w.chance(0.5)
			for _, o := range w.members {
				if o != m && w.chance(0.7) {
					w.breakConnections(m, o, d, gone)
				}
			}
			return len(w.members) > 1
		}},
		{"one-way cut", 6, func(w *World, _ *member) bool {
			i, j := w.randomHost(), w.randomHost()
			if i == j {
				return false
			}
			w.net.links[i.slot][j.slot].cut = true
			w.after(w.between(500*time.Millisecond, 8*time.Second), w.net.repair)
			return true
		}},
		{"bad network", 11, func(w *World, _ *member) bool {
			for i := range w.net.links {
				for j := range w.net.links[i] {
					l := &w.net.links[i][j]
					l.drop, l.duplicate = w.rng.Float64()*0.3, w.rng.Float64()*0.3
					l.hi = l.lo + w.between(time.Millisecond, 400*time.Millisecond)
				}
			}
			w.after(w.between(time.Second, 6*time.Second), w.net.repair)
			return true
		}},
		{"pause", 12, func(w *World, m *member) bool {
			if !m.up() {
				return false
			}
			d := w.between(100*time.Millisecond, 6*time.Second)
			m.pausedUntil = max(m.pausedUntil, w.now+d)
			m.wakeIn(d)
			return true
		}},
		{"leader pauses and is cut off", 3, func(w *World, _ *member) bool {
			l := w.leader()
			if l == nil || w.now < l.pausedUntil {
				return false
			}
			// After resuming, the old leader acts as leader until it learns of the new term.
			d := w.between(2*time.Second, 6*time.Second)
			l.pausedUntil = w.now + d
			w.cutOff(l.slot)
			l.wakeIn(d)
			w.after(d+2*time.Second, w.net.repair)
			return true
		}},
		{"slow disk", 6, func(w *World, m *member) bool {
			m.slow = w.between(time.Millisecond, 400*time.Millisecond)
			w.after(w.between(time.Second, 5*time.Second), func() { m.slow = 0 })
			return true
		}},
		{"disk stall", 3, func(w *World, m *member) bool {
			m.slow = w.between(time.Second, 8*time.Second)
			w.after(w.between(100*time.Millisecond, time.Second), func() { m.slow = 0 })
			return true
		}},
		{"slow apply", 4, func(w *World, m *member) bool {
			m.lag = w.between(time.Millisecond, 100*time.Millisecond)
			w.after(w.between(time.Second, 5*time.Second), func() { m.lag = 0 })
			return true
		}},
		{"wall clock jump", 4, func(w *World, m *member) bool {
			m.skew += int64(w.between(-time.Hour, time.Hour))
			return true
		}},
		{"checkpoint at a bad moment", 6, func(w *World, m *member) bool {
			m.do(m.incarnation, m.checkpoint)
			return m.up()
		}},
		{"leader transfer", 4, func(w *World, _ *member) bool {
			l := w.leader()
			if l == nil || w.now < l.pausedUntil {
				return false
			}
			l.step(transferLeadership)
			return true
		}},
	}...)
}

func transferLeadership(s *node.Stepper) {
	if to := s.BestFollower(); to != 0 {
		s.TransferLeader(to)
	}
}

// enabledKinds returns the kinds that Options.kinds allows.
func (w *World) enabledKinds(kinds []faultKind) []faultKind {
	return slices.DeleteFunc(kinds, func(k faultKind) bool { return w.opts.kinds != nil && !slices.Contains(w.opts.kinds, k.name) })
}

func diskFault(kind vfs.Kind, err error) func(*World, *member) bool {
	return func(_ *World, m *member) bool {
		m.failNext(kind, "", err)
		return m.up()
	}
}

// An injectedFault records a fault that took effect.
type injectedFault struct {
	number int
	at     time.Duration
	kind   string
	member string
}

func (f injectedFault) String() string {
	return fmt.Sprintf("%4d at %v: %s, %s", f.number, f.at.Round(time.Millisecond), f.kind, f.member)
}

// nextFault injects a fault and schedules the next one. Each fault uses its own random generator,
// so that omitting some faults does not change the others.
func (w *World) nextFault() {
	if w.calm || w.failure != nil {
		return
	}
	number := w.faults
	w.faults++
	rng := w.rng
	defer func() { w.rng = rng }()
	w.rng = rand.New(rand.NewPCG(w.opts.Seed, 1<<32+uint64(number)))
	delay := w.between(200*time.Millisecond, 4*time.Second)
	m := w.randomHost()
	if l := w.leader(); w.chance(0.4) && l != nil {
		m = l // faults on the leader find more bugs
	}
	k := w.drawFault()
	if w.opts.Faults == nil || slices.Contains(w.opts.Faults, number) {
		w.injectFault(number, m, k)
	}
	w.after(delay, w.nextFault)
}

func (w *World) drawFault() faultKind {
	if w.kinds == nil {
		w.kinds, w.changes = w.enabledKinds(faultKinds()), operations()
	}
	if w.shape.churn && w.opts.kinds == nil && w.chance(0.5) {
		return w.draw(w.changes)
	}
	return w.draw(w.kinds)
}

func (w *World) draw(kinds []faultKind) faultKind {
	sum := 0
	for _, k := range kinds {
		sum += k.weight
	}
	x := w.rng.IntN(sum)
	for _, k := range kinds {
		if x -= k.weight; x < 0 {
			return k
		}
	}
	panic("unreachable")
}

func (w *World) injectFault(number int, m *member, k faultKind) {
	if slices.Contains(w.opts.Without, k.name) {
		return
	}
	w.note('f', m.slot, []byte(k.name))
	w.log.Info("fault", "kind", k.name, "member", m.name, "at", w.now)
	if k.do(w, m) {
		w.stats.Faults[k.name]++
		w.injected = append(w.injected, injectedFault{number, w.now, k.name, m.name})
	}
}

func (w *World) crashFor(m *member, d time.Duration) {
	if !m.up() {
		return
	}
	m.crash(w.crashMode())
	m.startIn(d)
}

// cutOff isolates a member.
func (w *World) cutOff(slot int) {
	for i := range w.members {
		w.net.links[i][slot].cut = i != slot
		w.net.links[slot][i].cut = i != slot
	}
}

// partition splits the members randomly into two groups that cannot communicate. It returns false
// if one group is empty.
func (w *World) partition() (split bool) {
	side := make([]bool, len(w.members))
	for i := range side {
		side[i] = w.chance(0.5)
	}
	for i := range side {
		for j := range side {
			if side[i] != side[j] {
				w.net.links[i][j].cut = true
				split = true
			}
		}
	}
	return split
}

// heal ends all faults.
func (w *World) heal() {
	w.net.repair()
	for _, m := range w.hosts() {
		m.slow, m.lag, m.disk.fail = 0, 0, nil
		// Do not cancel a power cut that a script has scheduled.
		if w.mode == nil && !m.disk.secondCut {
			m.disk.cutAt = 0
		}
		m.freeDisk()
		m.runAs(w.upgrade.to)
		if m.pausedUntil > w.now {
			m.pausedUntil = w.now
			m.wake(m.incarnation)
		}
		if !m.up() {
			m.startIn(0)
		}
	}
}

// settled reports whether the cluster has fully recovered after the faults ended.
func (w *World) settled() bool { return w.unsettled() == "" }

func (w *World) unsettled() string {
	var left []string
	for _, c := range w.clients {
		if !c.done {
			left = append(left, fmt.Sprintf("client %d is not served (%s %s)", c.id, c.lastOp, c.lastKey))
		}
	}
	left = append(left, w.unsettledMembers()...)
	for _, x := range w.watches {
		if rev := x.firstMissing(int64(len(w.oracle.events))); rev != 0 {
			left = append(left, fmt.Sprintf("%s on %s did not see revision %d", x.name, x.where(), rev))
		}
	}
	if n := len(w.oracle.spec.Leases()); n > 0 {
		left = append(left, fmt.Sprintf("%d leases have not expired", n))
	}
	return strings.Join(left, "; ")
}
