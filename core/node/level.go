package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/simbug"
)

// Members of different releases run side by side while a cluster is upgraded. Each
// tells the leader which feature level it speaks in its answers to heartbeats; the
// first release says nothing there. Once all members speak more than the cluster does,
// learners included, the leader raises that by a command. Until then nothing is
// proposed that some of them could not follow.
//
// One that can't be reached holds the level back: it may come back as it was. One that
// has never served doesn't, or a new cluster would wait for its last host to have users:
// if that comes with an earlier release, it is refused and told to be upgraded. It has
// no name, and the leader, who has applied all that came before its term, never heard it.

type levels struct {
	*base
	contacts *contacts

	told   map[uint64]machine.Level // by member, as of its last answer
	raised time.Duration            // when that was proposed last
	behind []uint64                 // who holds the level back
}

// reset forgets what members told in an earlier term.
func (l *levels) reset() { l.told, l.raised, l.behind = map[uint64]machine.Level{}, 0, nil }

// reportsIn reports whether an outgoing message carries this member's level. A new cluster waits
// for its level, so until then replies to appends carry it too: they precede the first heartbeat.
func (l *levels) reportsIn(m *raftpb.Message) bool {
	switch m.GetType() {
	case raftpb.MessageType_MsgHeartbeatResp:
		return l.cfg.Speaks > machine.FirstLevel
	case raftpb.MessageType_MsgAppResp:
		return l.cfg.Speaks >= machine.HistorySince && l.cfg.View().Level == machine.FirstLevel
	default:
		return false
	}
}

// note takes what a member's answer to a heartbeat says. It may come late, to one
// that no longer leads or, after a restart, never has.
func (l *levels) note(from uint64, m *Message) {
	if l.role == raft.StateLeader && (m.level != 0 || m.Raft.GetType() == raftpb.MessageType_MsgHeartbeatResp) {
		l.told[from] = max(m.level, machine.FirstLevel)
	}
}

// raise proposes the level that all members speak, if the cluster's is lower.
func (l *levels) raise() {
	l.behind = nil
	v := l.cfg.View()
	if !l.established || v.Level >= l.cfg.Speaks {
		return
	}
	to := l.cfg.Speaks
	for _, m := range v.Members {
		if m.ID == l.cfg.ID {
			continue
		}
		if simbug.On(simbug.LevelUnheard) && !l.contacts.inContact(m.ID) {
			continue
		}
		if m.Name == "" && l.contacts.neverHeard(m.ID) {
			continue
		}
		speaks := machine.FirstLevel
		if l.contacts.inContact(m.ID) {
			speaks = max(speaks, l.told[m.ID])
		}
		if speaks < l.cfg.Speaks {
			l.behind = append(l.behind, m.ID)
		}
		to = min(to, speaks)
	}
	if to > v.Level && (l.raised == 0 || l.now-l.raised >= l.cfg.ElectionTimeout) {
		l.raised = l.now
		commands := []machine.Command{{Kind: machine.RaiseLevel, Body: machine.EncodeRaiseLevel(to)}}
		if to >= machine.HistorySince && !v.History.Known() {
			commands = append(commands, l.beginHistoryCommand())
		}
		l.proposeCommands(commands...)
	}
}

// stuck reports whether the last call of raise found a member that will hold the level back for
// long: it runs a release without history IDs, or it has had time to answer and has not.
func (l *levels) stuck() bool {
	c := l.contacts
	overdue := !c.drowsy && !c.standsStill() && l.now-max(c.ledSince, c.awake) > 2*l.cfg.ElectionTimeout
	return slices.ContainsFunc(l.behind, func(id uint64) bool {
		speaks, told := l.told[id]
		return overdue || told && speaks < machine.HistorySince
	})
}

// Behind are the members that hold the cluster's feature level back, as the leader
// knows it: those of an earlier release, and those it doesn't hear.
func (s *Stepper) Behind() []uint64 { return s.levels.behind }

// Allow returns once the cluster is at the level that something needs, which may be a
// moment after it got its leader; machine.ErrMixedReleases if it isn't before long,
// ErrNoLeader if there is nobody to raise it.
// Propose asks for every command. What sends a new field in an old one asks itself.
func (n *Node) Allow(ctx context.Context, what string, since machine.Level) error {
	allowed := func() bool { return n.View().Level >= since }
	if allowed() {
		return nil
	}
	giveUp := time.NewTimer(n.cfg.RequestTimeout)
	defer giveUp.Stop()
	if err := n.poll(ctx, giveUp.C, func() bool { return allowed() || n.Leader() != 0 }); err != nil {
		return err
	}
	if !allowed() && n.Leader() == 0 {
		return ErrNoLeader
	}
	giveUp.Reset(2 * n.cfg.electionTimeout())
	if err := n.poll(ctx, giveUp.C, allowed); err != nil {
		return err
	}
	if allowed() {
		return nil
	}
	return fmt.Errorf("%s is not possible yet: %w", what, machine.ErrMixedReleases)
}

// tellBehind is how often a leader's log says who holds the level back.
const tellBehind = time.Minute

// noteBehind writes into the log who holds the level back: not at once, for members
// are upgraded one after another.
func (n *Node) noteBehind(s *Stepper) {
	behind := s.Behind()
	if len(behind) == 0 {
		n.behindSince = n.now()
		return
	}
	if n.now()-n.behindSince < tellBehind {
		return
	}
	n.behindSince = n.now()
	names := make([]string, len(behind))
	for i, id := range behind {
		names[i] = formatID(id)
		for _, m := range n.Members() {
			if m.ID == id && m.Name != "" {
				names[i] += " (" + m.Name + ")"
			}
		}
	}
	n.cfg.Logger.Warn("members hold the cluster's feature level back: they run an earlier release or can't be reached; what is new is refused until they are upgraded, started or removed",
		"members", names, "feature-level", n.View().Level, "speaks", s.cfg.Speaks)
}
