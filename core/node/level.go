package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/simbug"
)

// The levels type raises the cluster's feature level during a rolling upgrade. Each member reports
// the level it supports in its heartbeat responses; release 0.1.0 reports none. Once all members,
// including learners, support a higher level, the leader proposes it. Until then no command is
// proposed that some member could not apply.
//
// An unreachable member prevents raising the level, because it may return with its old release. A
// member that has never served is ignored; otherwise a new cluster could not enable authentication
// until its last host started. If such a member later starts with an older release, it is rejected
// and must be upgraded. The leader assumes that a member has never served if the member has
// published no name and has sent the leader no message.
//
// A member with Config.MaxLevel reports no more than that level, so every leader treats it like a
// member of an earlier release. The hold is not stored, and ends when the member restarts without it.

type levels struct {
	*base
	contacts *contacts

	reported map[uint64]machine.Level // level in each member's last response
	raised   time.Duration            // when RaiseLevel was last proposed
	behind   []uint64                 // members that prevent raising the level
}

// offeredLevel returns the highest level to which this member lets the cluster rise.
func (c *Config) offeredLevel() machine.Level {
	speaks := cmp.Or(c.Machine.Speaks, machine.Latest)
	return min(speaks, cmp.Or(c.MaxLevel, speaks))
}

// reset forgets the levels reported in an earlier term.
func (l *levels) reset() { l.reported, l.raised, l.behind = map[uint64]machine.Level{}, 0, nil }

// reportsIn reports whether the outgoing message m should carry this member's feature level.
// Heartbeat responses carry it. While the cluster is at the first level, append responses carry it
// too. They are sent before the first heartbeat, so a new cluster can raise its level and start
// serving sooner.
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

// record stores the level reported in m. Late responses that reach a non-leader are ignored.
func (l *levels) record(from uint64, m *Message) {
	if l.role == raft.StateLeader && (m.level != 0 || m.Raft.GetType() == raftpb.MessageType_MsgHeartbeatResp) {
		l.reported[from] = max(m.level, machine.FirstLevel)
	}
}

// raise proposes the highest level that all members support, if it is above the cluster's.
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
			speaks = max(speaks, l.reported[m.ID])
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

// stuck reports whether some member is likely to block raising the feature level for a long time.
// That is the case if the member runs a release without history IDs, or if its response is overdue.
// Only the members that the last call of levels.raise found to be behind are considered.
func (l *levels) stuck() bool {
	c := l.contacts
	overdue := !c.justResumed && !c.isStalled() && l.now-max(c.leaderSince, c.resumedAt) > 2*l.cfg.ElectionTimeout
	return slices.ContainsFunc(l.behind, func(id uint64) bool {
		speaks, reported := l.reported[id]
		return overdue || reported && speaks < machine.HistorySince
	})
}

// Behind returns the members that prevent raising the feature level because they run an older
// release or are unreachable. It is valid only on the leader.
func (s *Stepper) Behind() []uint64 { return s.levels.behind }

// Allow waits until the cluster has reached the given feature level, which may take a moment after
// an election. It returns ErrNoLeader if there is no leader. If the level is not raised in time, it
// returns machine.ErrLevelHeld if this member holds a lower one, and otherwise
// machine.ErrMixedReleases. The argument "what" names the feature in the error.
//
// Propose calls Allow for every command. Callers that set a new field in an existing command must
// call Allow themselves.
func (n *Node) Allow(ctx context.Context, what string, since machine.Level) error {
	allowed := func() bool { return n.View().Level >= since }
	if allowed() {
		return nil
	}
	if err := n.poll(ctx, n.cfg.RequestTimeout, func() bool { return allowed() || n.Leader() != 0 }); err != nil {
		return err
	}
	if !allowed() && n.Leader() == 0 {
		return ErrNoLeader
	}
	if err := n.poll(ctx, 2*n.cfg.electionTimeout(), allowed); err != nil {
		return err
	}
	if allowed() {
		return nil
	}
	if held := n.cfg.MaxLevel; held != 0 && held < since {
		return fmt.Errorf("%s needs feature level %d, but %w at %d: to finish the upgrade, restart each member without that flag and without MUSTER_MAX_FEATURE_LEVEL",
			what, since, machine.ErrLevelHeld, n.View().Level)
	}
	return fmt.Errorf("%s is not available yet: %w", what, machine.ErrMixedReleases)
}

// logLateHold warns once if the cluster is above Config.MaxLevel. A member can learn that at any
// time: from its own data, after it has joined, or while it catches up.
func (n *Node) logLateHold() {
	held := n.cfg.MaxLevel
	if level := n.View().Level; held != 0 && held < level && !n.loggedLateHold {
		n.loggedLateHold = true
		n.cfg.Logger.Warn("--max-feature-level cannot hold a level that the cluster has already passed; a release that supports only that level can no longer open the data",
			"max-feature-level", held, "feature-level", level)
	}
}

// behindLogInterval is how often the leader logs the members that prevent raising the level.
const behindLogInterval = time.Minute

// logBehind logs the members that prevent raising the feature level. It waits one interval first,
// because mixed releases are normal during a rolling upgrade.
func (n *Node) logBehind(s *Stepper) {
	behind := s.Behind()
	if len(behind) == 0 {
		n.behindSince = n.now()
		return
	}
	if n.now()-n.behindSince < behindLogInterval {
		return
	}
	n.behindSince = n.now()
	names := make([]string, len(behind))
	for i, id := range behind {
		names[i] = formatID(id)
		if m, _ := n.findMember(id); m.Name != "" {
			names[i] += " (" + m.Name + ")"
		}
	}
	n.cfg.Logger.Warn("cannot raise the cluster's feature level: some members run an earlier release or are unreachable, or hold the level with --max-feature-level; "+
		"new features are unavailable until they are upgraded, started without that flag, or removed",
		"members", names, "feature-level", n.View().Level, "speaks", s.cfg.Speaks)
}
