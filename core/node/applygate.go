package node

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/simbug"
)

// applyGate holds back a membership change, and the apply tasks behind it, until the change's commit index is on disk.
type applyGate struct {
	*base
	waiting []*replica.ApplyTask // the first one has a change
}

// apply hands on a task for the machine, a change of the members only when its
// commit is on the disk. Of two members the one that stays could not find out any
// more that the other was removed: it would wait for its vote for ever.
func (g *applyGate) apply(t *replica.ApplyTask) {
	change := hasChange(t)
	if simbug.On(simbug.ForgetCommit) {
		change = false
	}
	if change {
		g.eff.Append = append(g.eff.Append, g.r.CommitTask())
	}
	if change || len(g.waiting) > 0 {
		g.waiting = append(g.waiting, t)
		return
	}
	g.eff.Apply = append(g.eff.Apply, t)
}

// applyDurable hands on the first change that waited, and what waited behind it
// up to the next one.
func (g *applyGate) applyDurable() {
	waited := g.waiting
	n := 1
	for n < len(waited) && !hasChange(waited[n]) {
		n++
	}
	g.eff.Apply = append(g.eff.Apply, waited[:n]...)
	g.waiting = slices.Delete(waited, 0, n)
}

// hideRemoval keeps from a member that it is removed until that is sure to be remembered
// here: it leaves when it hears of it. A learner would turn it away, and can't help to
// elect the one that forgot; a voter can.
func (g *applyGate) hideRemoval(m *raftpb.Message) {
	if len(g.waiting) == 0 || m.Commit == nil {
		return
	}
	learner := slices.ContainsFunc(g.cfg.View().Members, func(p membership.Member) bool { return p.ID == m.GetTo() && p.IsLearner })
	for _, t := range g.waiting {
		for _, e := range t.Entries {
			if e.GetType() == raftpb.EntryType_EntryNormal || e.GetIndex() > m.GetCommit() {
				continue
			}
			if gone := removes(e); gone == m.GetTo() || gone != 0 && learner {
				before := e.GetIndex() - 1
				m.Commit = &before
				return
			}
		}
	}
}

// removes is the member that a change removes, 0 if none.
func removes(e *raftpb.Entry) uint64 {
	cc, err := decodeConfChange(e)
	if err != nil || len(cc.GetChanges()) != 1 || cc.GetChanges()[0].GetType() != raftpb.ConfChangeType_ConfChangeRemoveNode {
		return 0
	}
	return cc.GetChanges()[0].GetNodeId()
}

func hasChange(t *replica.ApplyTask) bool {
	return slices.ContainsFunc(t.Entries, func(e *raftpb.Entry) bool { return e.GetType() != raftpb.EntryType_EntryNormal })
}
