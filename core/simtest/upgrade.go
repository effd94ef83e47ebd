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

// Two releases side by side. In one run of four the members begin as ones of the last
// release, which speaks a lower feature level, and are upgraded one after another while
// all else happens. Some are put back for a while, and some hosts that join are of the
// last release. Those may come too late, as may founders that have never served: then they
// must be refused, and are upgraded. No other member may ever meet what it doesn't know.

// upgrade is what happens to a member's release. It draws from a generator of its own.
type upgrade struct {
	rng    *rand.Rand     // nil: all are of this release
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

// upgradeLater plans when a member of the last release gets this one.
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

// newcomer decides of which release a host is that is to join.
func (m *member) newcomer() {
	if rng := m.w.upgrade.rng; rng != nil && !m.w.calm && rng.IntN(3) == 0 {
		m.cfg.Machine.Speaks, m.late = m.w.lastRelease(), true
		m.upgradeLater()
	}
}

// runAs stops a member and starts it again as one of another release.
func (m *member) runAs(speaks machine.Level) {
	if m.gone || m.w.calm && speaks != machine.Latest || m.speaks() == speaks {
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

// raising looks for proposals to raise the feature level among new entries. Members that have never served may be left
// behind: they have no name, and haven't answered the leader.
func (w *World) raising(tasks []*replica.AppendTask) {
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
		known := w.truth.roster.lookup(m.id)
		m.late = m.late || known != nil && known.Name == "" && m.answered < term
	}
}

// tooOld reports whether a member could not start or go on because the cluster has left
// the last release behind, and has it upgraded.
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
