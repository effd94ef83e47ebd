package node

import (
	"crypto/rand"
	"encoding/binary"
	"slices"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A cluster gets its history ID in the log entry that raises its feature level to
// machine.HistorySince. A restored cluster may be at that level already; its leader then proposes
// the ID in a separate entry.
//
// The leader of a new or restored cluster accepts no proposal and confirms no read until the ID is
// applied. Followers need no such rule, because they serve nothing before the leader has confirmed
// a read. If older or unreachable members prevent raising the level, the cluster serves without an
// ID.

// awaitsHistory reports whether this member is the leader of a cluster that must not serve clients
// until it has a history ID.
func (b *base) awaitsHistory() bool {
	if b.role != raft.StateLeader {
		return false
	}
	// A restored cluster can be above the level that its leader holds.
	v := b.cfg.View()
	if v.History.Known() || max(b.cfg.Speaks, v.Level) < machine.HistorySince {
		return false
	}
	// The cluster is new if no member has a name yet, because every member publishes its name
	// before it reports readiness.
	named := func(m membership.Member) bool { return m.Name != "" }
	return v.Level >= machine.HistorySince || !b.heldBack && !slices.ContainsFunc(v.Members, named)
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

// historyGate holds the leader's state while the cluster is waiting for its history ID; see
// awaitsHistory.
type historyGate struct {
	closed bool // closed is true while requests may be waiting for the history ID.
	// proposed is the time at which this leader last proposed a log entry with only the
	// BeginHistory command.
	proposed time.Duration
}

// advanceHistory proposes the commands that give a new or restored cluster its history ID. It
// resumes the waiting requests when the ID has been applied, or when it turns out that the cluster
// must serve without an ID.
func (s *Stepper) advanceHistory() {
	if s.established && s.awaitsHistory() {
		g := &s.history
		if s.cfg.View().Level < machine.HistorySince {
			s.levels.raise()
			s.heldBack = s.levels.stuck()
		} else if g.proposed == 0 || s.now-g.proposed >= s.cfg.ElectionTimeout {
			g.proposed = s.now
			s.proposeCommands(s.beginHistoryCommand())
		}
	}
	wasClosed := s.history.closed
	s.history.closed = s.awaitsHistory()
	if wasClosed && !s.history.closed {
		s.proposals.releaseHeld()
		s.resumeReads()
	}
}
