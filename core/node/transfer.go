package node

import (
	"time"

	"go.etcd.io/raft/v3"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/simbug"
)

// leaderTransfer transfers leadership automatically before the leader is removed and when its disk
// hangs. Proposals are held during a transfer.
type leaderTransfer struct {
	*base
	lastWrite time.Duration // when the disk last finished a write or was idle
	// The term in which this leader began a transfer because of its own removal.
	removalTerm uint64
}

// votersAhead finds the other active voters whose logs extend beyond index. It returns the ID of
// the most up-to-date one, and the number of such voters.
func (h *leaderTransfer) votersAhead(index uint64) (best uint64, n int) {
	var match uint64
	for id, p := range h.r.Status().Progress {
		if simbug.On(simbug.AbsentLeads) {
			p.RecentActive = true
		}
		if id == h.cfg.ID || p.IsLearner || !p.RecentActive || p.Match <= index {
			continue
		}
		n++
		if p.Match > match || p.Match == match && id < best {
			best, match = id, p.Match
		}
	}
	return best, n
}

// transferIfDiskHangs transfers leadership if no log write has finished for an election timeout
// while a majority has advanced without this member. Such a leader cannot apply the entries that
// the majority commits. Without the transfer, it would serve no writes, reads or renewals until its
// disk recovered. Raft would not replace it, because heartbeats need no disk. If the others cannot
// form a quorum, an election would only interrupt the reads and renewals that still work.
func (h *leaderTransfer) transferIfDiskHangs(paused bool) {
	if h.role != raft.StateLeader || h.r.InFlight() == 0 || paused {
		h.lastWrite = h.now
	}
	hangs := h.now - h.lastWrite
	if simbug.On(simbug.LeadsWithoutDisk) {
		return
	}
	if hangs <= h.cfg.ElectionTimeout || !h.r.AcceptsProposals() {
		return
	}
	to, others := h.votersAhead(h.r.Status().Progress[h.cfg.ID].Match)
	if others <= len(h.r.Voters())/2 {
		return // the others cannot form a quorum without this member
	}
	h.cfg.Logger.Warn("log write is stalled; transferring leadership", "for", hangs.String(), "to", formatID(to))
	h.r.TransferLeader(to)
}

// transferBeforeRemoval starts a leadership transfer if c removes this leader, and reports whether
// c must wait for the transfer. It tries once per term and then lets the removal proceed. With two
// voters the transfer is mandatory: if the leader removed itself, the remaining voter might never
// learn that the removal was committed.
func (h *leaderTransfer) transferBeforeRemoval(c membership.Change) bool {
	two := len(h.cfg.View().ConfState.GetVoters()) == 2
	if c.Op != membership.Remove || c.Member.ID != h.cfg.ID || h.removalTerm == h.term && !two {
		return false
	}
	to, _ := h.votersAhead(0)
	if to == 0 {
		return two
	}
	h.removalTerm = h.term
	h.r.TransferLeader(to)
	return true
}

// TransferLeader starts a leadership transfer to another voter.
func (s *Stepper) TransferLeader(to uint64) { s.r.TransferLeader(to) }

// BestFollower returns the most up-to-date follower that is an active voter, or 0 if there is none.
func (s *Stepper) BestFollower() uint64 {
	best, _ := s.transfer.votersAhead(0)
	return best
}
