package simtest

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/replica"
)

// One run in four is an upgrade, of one of two kinds.
//
// With old data, the members start at a level below machine.Floor. During the other faults, all are
// stopped at once and restart on the current release.
//
// In a rolling upgrade, the members start on the previous release, which supports a lower feature
// level, and are upgraded one at a time during the other faults. Some are rolled back for a while,
// and some joining hosts run the previous release.
//
// Three kinds of host may start with the previous release after the level was raised: rolled-back
// members, joining hosts, and initial members that have never served requests. The cluster must
// then reject them, and the simulator upgrades them. No other member may ever encounter an unknown
// command or format.

// upgrade holds the state of an upgrade. It uses its own random generator.
type upgrade struct {
	from, to machine.Level  // the levels of the two releases; equal if no upgrade is to come
	rng      *rand.Rand     // nil unless the upgrade is a rolling one
	raises   map[raise]bool // proposals to raise the feature level
}

type raise struct{ index, term uint64 }

func (w *World) planUpgrade() {
	o, u := &w.opts, &w.upgrade
	u.from, u.to = machine.Latest, machine.Latest
	rng := rand.New(rand.NewPCG(o.Seed, 0x75706772616465))
	switch {
	case o.upgrading:
	case o.oldData:
		w.planOldData(rng)
		return
	case o.script != nil || o.NoFaults || o.kinds != nil || rng.IntN(4) != 0:
		return
	case rng.IntN(2) == 0 && !isMild(*o): // a mild run never stops all members
		w.planOldData(rng)
		return
	}

	u.rng, u.raises = rng, map[raise]bool{}
	u.from = machine.Floor + machine.Level(rng.IntN(int(u.to-machine.Floor)))
	for _, m := range w.members {
		m.cfg.Machine.Speaks = u.from
		m.upgradeLater()
	}
}

// planOldData lets the members write data below the floor, and schedules their joint upgrade. The
// first level is left out: it lacks the suspect leases that a leader of this release relies on.
func (w *World) planOldData(rng *rand.Rand) {
	u := &w.upgrade
	u.from = machine.Floor - 1 - machine.Level(rng.IntN(int(machine.Floor-machine.FirstLevel-1)))
	for _, m := range w.members {
		m.cfg.Machine.Speaks = u.from
	}
	w.after(time.Duration(rng.Int64N(int64(w.opts.Duration))), func() {
		w.stats.Seen["old data upgraded"]++
		u.from = u.to
		for _, m := range w.members {
			m.runAs(u.to)
		}
	})
}

// upgradeLater schedules the member's upgrade to the current release, and sometimes a rollback.
func (m *member) upgradeLater() {
	w, u := m.w, &m.w.upgrade
	w.after(time.Duration(u.rng.Int64N(int64(w.opts.Duration))), func() {
		m.runAs(u.to)
		if u.rng.IntN(4) == 0 {
			w.after(time.Duration(u.rng.Int64N(int64(10*time.Second))), func() {
				m.late = true
				m.runAs(u.from)
				m.upgradeLater()
			})
		}
	})
}

// chooseRelease picks the release of a joining host.
func (m *member) chooseRelease() {
	switch u := &m.w.upgrade; {
	case u.rng == nil:
		m.cfg.Machine.Speaks = u.from
	case m.w.calm || u.rng.IntN(3) != 0:
		m.cfg.Machine.Speaks = u.to
	default:
		m.cfg.Machine.Speaks, m.late = u.from, true
		m.upgradeLater()
	}
}

// runAs restarts the member as a release that supports the given feature level.
func (m *member) runAs(speaks machine.Level) {
	if m.retired || m.w.calm && speaks != m.w.upgrade.to || m.speaks() == speaks {
		return
	}
	m.w.stats.Seen["another release started"]++
	m.cfg.Machine.Speaks = speaks
	if m.up() {
		m.crash(killed)
		m.startIn(100 * time.Millisecond)
	}
}

func (m *member) speaks() machine.Level { return cmp.Or(m.cfg.Machine.Speaks, machine.Latest) }

// noteLevelRaises scans new entries for proposals to raise the feature level. Before proposing
// that, the leader does not wait for a member that has neither published a name nor responded. Such
// a member may be too old for the new level, so noteLevelRaises sets the member's field "late".
func (w *World) noteLevelRaises(tasks []*replica.AppendTask) {
	if w.upgrade.rng == nil {
		return
	}
	for _, t := range tasks {
		for _, e := range t.Entries {
			if at := (raise{e.GetIndex(), e.GetTerm()}); raises(e) && !w.upgrade.raises[at] {
				w.upgrade.raises[at] = true
				w.leaveBehind(e.GetTerm())
			}
		}
	}
}

func raises(e *raftpb.Entry) bool {
	if e.GetType() != raftpb.EntryType_EntryNormal {
		return false
	}
	for c, err := range machine.Commands(e.GetData()) {
		if err == nil && c.Kind == machine.RaiseLevel {
			return true
		}
	}
	return false
}

func (w *World) leaveBehind(term uint64) {
	for _, m := range w.members {
		known := w.oracle.roster.lookup(m.id)
		m.late = m.late || known != nil && known.Name == "" && m.answered < term
	}
}

// tooOld reports whether err means that the cluster's feature level is too high for the member's
// release. If so, it upgrades the member.
func (m *member) tooOld(err error) bool {
	if !m.late || m.speaks() != m.w.upgrade.from ||
		!errors.Is(err, machine.ErrNewerCheckpoint) && !errors.Is(err, machine.ErrUnknownCommand) && !errors.Is(err, join.ErrTooOld) {
		return false
	}
	m.w.stats.Seen["last release refused"]++
	m.cfg.Machine.Speaks = m.w.upgrade.to
	m.crash(killed)
	m.startIn(100 * time.Millisecond)
	return true
}
