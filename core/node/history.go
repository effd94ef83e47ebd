package node

import (
	"crypto/rand"
	"encoding/binary"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A cluster gets its history ID in the log entry that raises its feature level to
// machine.HistorySince. A restored cluster may be at that level already; its leader then proposes
// the ID in a separate entry.
//
// No member passes on a proposal or a read while the level is below machine.Floor, as it is in a new
// cluster and in old data. The leader also waits until the ID is applied. Followers need not,
// because they serve nothing before the leader has confirmed a read.

// floor returns the lowest level at which this member serves. It differs from machine.Floor only
// when a test makes the member write the data of an earlier release.
func (b *base) floor() machine.Level { return min(machine.Floor, b.cfg.Speaks) }

func (b *base) isBelowFloor() bool { return b.cfg.View().Level < b.floor() }

// cannotServe reports whether requests must wait for the feature level or the history ID.
func (b *base) cannotServe() bool {
	v := b.cfg.View()
	return v.Level < b.floor() || b.role == raft.StateLeader && v.Level >= machine.HistorySince && !v.History.Known()
}

// beginHistoryCommand returns a BeginHistory command with a fresh ID.
func (b *base) beginHistoryCommand() machine.Command {
	return machine.Command{Kind: machine.BeginHistory, Body: machine.EncodeBeginHistory(b.cfg.NewHistory())}
}

// randomHistory returns an ID whose parts are random and nonzero.
func randomHistory() historyid.ID {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return historyid.ID{Lineage: max(binary.BigEndian.Uint64(b[:]), 1), History: max(binary.BigEndian.Uint64(b[8:]), 1)}
}

// historyGate holds the state of a member that cannot serve yet; see cannotServe.
type historyGate struct {
	closed bool // closed is true while requests may be waiting.
	// proposed is the time at which this leader last proposed a log entry with only the
	// BeginHistory command.
	proposed time.Duration
}

// advanceHistory proposes the commands that bring the cluster to the floor and give it a history ID.
// It resumes the waiting requests when they have been applied.
func (s *Stepper) advanceHistory() {
	if s.established && s.cannotServe() {
		g := &s.history
		if s.isBelowFloor() {
			s.levels.raise()
		} else if g.proposed == 0 || s.now-g.proposed >= s.cfg.ElectionTimeout {
			g.proposed = s.now
			s.proposeCommands(s.beginHistoryCommand())
		}
	}
	wasClosed := s.history.closed
	s.history.closed = s.cannotServe()
	if wasClosed && !s.history.closed {
		s.proposals.releaseHeld()
		s.resumeReads()
	}
}
