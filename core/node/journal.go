package node

import (
	"context"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/datadir"
)

// resumeJournal prepares the journal for the commands that follow the checkpoint v.
func (a *Applier) resumeJournal(v *machine.View) {
	// The times in the initial state of a restored cluster belong to the cluster that was backed up.
	a.rev, a.initial = v.KV.Rev(), v.Index <= datadir.FirstPosition.Index
	if a.Journal != nil && !a.initial {
		a.Journal.SkipTo(a.rev, v.MaxTime)
	}

	// After a jump, or without a saved table, the next write may recycle a page that no pass has seen.
	a.authors.advance(a.rev)
	a.authors.wait()
}

// recordRevision records in the journal the command that created rev, or the cluster's first
// command.
func (a *Applier) recordRevision(c *machine.Encoded, rev int64) {
	if a.initial {
		a.initial = false
		a.Journal.Begin(a.rev, c.Time)
	}
	if rev <= a.rev {
		return
	}
	a.rev = rev
	how := journal.Unknown
	switch c.Kind {
	case machine.Put:
		how = journal.Put
	case machine.DeleteRange:
		how = journal.Delete
	case machine.Txn, machine.Append: // an append is executed as a txn
		how = journal.Txn
	case machine.LeaseRevoke:
		how = journal.Revoke
	case machine.LeaseExpire:
		how = journal.Expire
	case machine.LeaseSuspect:
		how = journal.Suspect
	}
	a.Journal.Note(rev, c.Time, how, c.Member, c.ID, c.User())
}

// A silence tracks how long a member has not answered heartbeats. It counts ticks rather than time,
// so that a pause of the leader's own process does not make its peers look absent.
type silence struct {
	since time.Time
	ticks int
}

// noteAbsences records in the leader's journal the members that have been silent for an election
// timeout. It runs at each tick.
func (n *Node) noteAbsences(s *Stepper) {
	if n.cfg.Journal == nil || s.Role() != raft.StateLeader {
		clear(n.silent)
		return
	}
	for _, m := range n.View().Members {
		if m.ID == n.Member.ID {
			continue
		}
		quiet, now := n.silent[m.ID], n.cfg.Wall()
		if quiet.ticks++; quiet.ticks == 1 {
			quiet.since = now
		} else if quiet.ticks > n.cfg.ElectionTicks {
			n.cfg.Journal.RecordAbsence(journal.Absence{Member: m.ID, From: quiet.since, To: now})
		}
		n.silent[m.ID] = quiet
	}
}

// Query sends a request to another member and returns the response from that member's Config.Answer
// function.
func (n *Node) Query(ctx context.Context, member uint64, question []byte) ([]byte, error) {
	return n.peers.Query(ctx, member, question)
}
