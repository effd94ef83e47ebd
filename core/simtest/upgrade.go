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

// One run in four is a rolling upgrade. The members start on the previous release, which supports a
// lower feature level, and are upgraded one at a time during the other faults. Some are rolled back
// for a while, and some joining hosts run the previous release.
//
// Three kinds of host may start with the previous release after the level was raised: rolled-back
// members, joining hosts, and initial members that have never served requests. The cluster must
// then reject them, and the simulator upgrades them. No other member may ever encounter an unknown
// command or format.

// upgrade holds the state of a rolling upgrade. It uses its own random generator.
type upgrade struct {
	rng    *rand.Rand     // nil if all members run the current release
	raises map[raise]bool // proposals to raise the feature level
}

type raise struct{ index, term uint64 }

// lastRelease returns the level of the release that this run upgrades from.
func (w *World) lastRelease() machine.Level {
	return machine.FirstLevel + machine.Level(w.opts.Seed%uint64(machine.Latest-machine.FirstLevel))
}

func (w *World) planUpgrade() {
	o := &w.opts
	rng := rand.New(rand.NewPCG(o.Seed, 0x75706772616465))
	if !o.upgrading && (o.script != nil || o.NoFaults || o.kinds != nil || rng.IntN(4) != 0) {
		return
	}
	w.upgrade.rng, w.upgrade.raises = rng, map[raise]bool{}
	for _, m := range w.members {
		m.cfg.Machine.Speaks = w.lastRelease()
		m.upgradeLater()
	}
}

// upgradeLater schedules the member's upgrade to the current release, and sometimes a rollback.
func (m *member) upgradeLater() {
	w, u := m.w, &m.w.upgrade
	w.after(time.Duration(u.rng.Int64N(int64(w.opts.Duration))), func() {
		m.runAs(machine.Latest)
		if u.rng.IntN(4) == 0 {
			w.after(time.Duration(u.rng.Int64N(int64(10*time.Second))), func() {
				m.late = true
				m.runAs(w.lastRelease())
				m.upgradeLater()
			})
		}
	})
}

// chooseRelease picks the release of a joining host.
func (m *member) chooseRelease() {
	if rng := m.w.upgrade.rng; rng != nil && !m.w.calm && rng.IntN(3) == 0 {
		m.cfg.Machine.Speaks, m.late = m.w.lastRelease(), true
		m.upgradeLater()
	}
}

// runAs restarts the member as a release that supports the given feature level.
func (m *member) runAs(speaks machine.Level) {
	if m.retired || m.w.calm && speaks != machine.Latest || m.speaks() == speaks {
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
	if !m.late || m.speaks() != m.w.lastRelease() ||
		!errors.Is(err, machine.ErrNewerCheckpoint) && !errors.Is(err, machine.ErrUnknownCommand) && !errors.Is(err, join.ErrTooOld) {
		return false
	}
	m.w.stats.Seen["last release refused"]++
	m.cfg.Machine.Speaks = machine.Latest
	m.crash(killed)
	m.startIn(100 * time.Millisecond)
	return true
}
