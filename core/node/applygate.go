package node

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/base/simbug"
)

// applyGate delays applying a change of the members or the users until the commit index that
// includes the change is on disk. Later apply tasks wait behind the change.
type applyGate struct {
	*base
	waiting []*replica.ApplyTask // the first task contains such a change
}

// apply schedules the task t. A task that contains such a change is delayed until a commit
// index that covers the change is durable. Without the delay, the remaining member of a two-member
// cluster could forget a removal in a crash, and then wait forever for the removed member's vote.
// And a member that restarts without a quorum could accept a password that it knew to be replaced,
// or a key that it knew to be revoked.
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

// applyDurable is called once the commit of the change in the first waiting task is durable. It
// schedules that task and the following ones, but stops before the next task that contains a
// change.
func (g *applyGate) applyDurable() {
	waited := g.waiting
	n := 1
	for n < len(waited) && !hasChange(waited[n]) {
		n++
	}
	g.eff.Apply = append(g.eff.Apply, waited[:n]...)
	g.waiting = slices.Delete(waited, 0, n)
}

// hideRemoval lowers the commit index in the outgoing message m if that index would reveal the
// removal of a member. It does so until this member has the removal's commit on disk.
//
// The removal is hidden from the removed member, which could otherwise stop too early. It is also
// hidden from learners, which would otherwise reject the removed member's messages. A voter that
// forgets the commit in a crash needs the removed member's vote again, and a learner cannot vote in
// its place.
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
			if gone := removedMember(e); gone == m.GetTo() || gone != 0 && learner {
				before := e.GetIndex() - 1
				m.Commit = &before
				return
			}
		}
	}
}

// removedMember returns the ID of the member that e removes, or 0.
func removedMember(e *raftpb.Entry) uint64 {
	cc, err := decodeConfChange(e)
	if err != nil || len(cc.GetChanges()) != 1 || cc.GetChanges()[0].GetType() != raftpb.ConfChangeType_ConfChangeRemoveNode {
		return 0
	}
	return cc.GetChanges()[0].GetNodeId()
}

// hasChange reports whether t changes the members, the users, the roles or the enrollment tables.
// It ignores reports, which are frequent and decide nobody's access.
func hasChange(t *replica.ApplyTask) bool {
	for _, e := range t.Entries {
		if e.GetType() != raftpb.EntryType_EntryNormal {
			return true
		}
		// The applier reports a malformed entry.
		for c, err := range machine.Commands(e.GetData()) {
			if err == nil && (c.Kind == machine.AuthChange || c.Kind == machine.Enrollment && !auth.IsReport(c.Decode().Body)) {
				return true
			}
		}
	}
	return false
}
