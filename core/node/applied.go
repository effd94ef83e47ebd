package node

import (
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/replica"
)

// ApplyDone reports a finished apply task.
type ApplyDone struct {
	Task *replica.ApplyTask
	// ConfChanges holds the task's configuration changes in order, except those that the machine
	// rejected, which must not reach raft.
	ConfChanges []*raftpb.ConfChangeV2
	Leases      []machine.LeaseEffect
	Checked     []machine.Checked // results of the task's hash checks

	Puts, Deletes, Txns uint64 // keys put, keys deleted, transactions applied
}

// ApplyFinished reports that an apply task has finished and its view is published.
func (s *Stepper) ApplyFinished(d ApplyDone) {
	s.changes.applyToRaft(d)
	for _, cc := range d.ConfChanges {
		for _, c := range cc.GetChanges() {
			if c.GetType() == raftpb.ConfChangeType_ConfChangeRemoveNode {
				delete(s.contacts.lastHeard, c.GetNodeId())
				delete(s.proposals.forwarded, c.GetNodeId())
				delete(s.changes.recent, c.GetNodeId())
			}
		}
	}
	s.r.Applied(d.Task)
	if d.Task.Restore != nil {
		s.restoring.Add(-1)
		s.hashCheck.forgetChecks()
		s.proposals.noteRestore()
	}
	s.leases.apply(d)
	s.hashCheck.noteChecked(d.Checked)
	for _, e := range d.Task.Entries {
		s.markApplied(e)
	}
	s.proposals.noteAppliedTerm(d.Task.LastTerm())
	s.leases.retryParked()
	s.beginTerm()
	if s.history.closed {
		s.advanceHistory()
	}
	s.releaseReads()
}

// markApplied stops tracking an applied entry. The applier has already delivered its results.
func (s *Stepper) markApplied(e *raftpb.Entry) {
	change := e.GetType() != raftpb.EntryType_EntryNormal
	if !change && !s.leases.proposing() && len(s.proposals.inflight) == 0 {
		return
	}
	member, id, ok := entryID(e)
	if ok && change {
		s.changes.markApplied(member, id)
	}
	if ok && member == s.cfg.ID {
		s.proposals.markApplied(id)
		s.leases.markApplied(id)
	}
}
