package node

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/simbug"
)

// The levels type raises the cluster's feature level. Each member reports the level it supports in
// its heartbeat responses. Once all members, including learners, support a higher level, the leader
// proposes it. Until then no command is proposed that some member could not apply.
//
// An unreachable member prevents raising the level, because it may return with its old release. A
// member that has never served is ignored; otherwise a new cluster could not use the latest
// features until its last host started. If such a member later starts with an older release, it is
// rejected and must be upgraded. The leader assumes that a member has never served if the member
// has published no name and has sent the leader no message.
//
// Up to machine.Floor, the leader ignores all unreachable members, because it serves nothing until
// then, and old data with a dead member must open. It still waits for a reachable member that
// reports less, since the entry would stop that member or override its hold. If that member is a
// voter, it gets the leadership, so that the members of its release keep serving.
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
// Heartbeat responses carry it. Below the floor, append responses carry it too. They are sent before
// the first heartbeat, so a new cluster can raise its level and start serving sooner.
func (l *levels) reportsIn(m *raftpb.Message) bool {
	t := m.GetType()
	return t == raftpb.MessageType_MsgHeartbeatResp || t == raftpb.MessageType_MsgAppResp && l.isBelowFloor()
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

	to, reporting := l.cfg.Speaks, 0
	for _, m := range v.Members {
		speaks, reported := l.levelOf(m)
		if reported && !m.IsLearner {
			reporting++
			if speaks < l.floor() && l.isBelowFloor() {
				l.transferTo(m.ID, speaks)
			}
		}
		if speaks < l.cfg.Speaks {
			l.behind = append(l.behind, m.ID)
		}
		to = min(to, speaks)
	}

	// A leader that is cut off must not take all others for dead: its entry may reach them later.
	if reporting <= len(v.ConfState.GetVoters())/2 || to <= v.Level || to < l.floor() {
		return
	}
	if l.raised == 0 || l.now-l.raised >= l.cfg.ElectionTimeout {
		l.raised = l.now
		commands := []machine.Command{{Kind: machine.RaiseLevel, Body: machine.EncodeRaiseLevel(to)}}
		if to >= machine.HistorySince && !v.History.Known() {
			commands = append(commands, l.beginHistoryCommand())
		}
		l.proposeCommands(commands...)
	}
}

// levelOf returns the level up to which m lets the cluster rise, and whether m has reported it and is
// still in contact. Otherwise the level is assumed.
func (l *levels) levelOf(m membership.Member) (_ machine.Level, reported bool) {
	speaks, reported := l.reported[m.ID]
	c := l.contacts
	neverServed := m.Name == "" && c.neverHeard(m.ID)
	if simbug.On(simbug.LevelUnheard) {
		neverServed = neverServed || !c.inContact(m.ID)
	}

	switch {
	case m.ID == l.cfg.ID:
		return l.cfg.Speaks, true
	case reported && c.inContact(m.ID):
		return speaks, true
	case neverServed:
		return l.cfg.Speaks, false
	case c.hasListened():
		return l.floor(), false
	}
	return machine.FirstLevel, false
}

// transferTo transfers leadership to a voter that keeps the cluster below the floor, unless a
// transfer is under way.
func (l *levels) transferTo(id uint64, speaks machine.Level) {
	if l.r.AcceptsProposals() {
		l.cfg.Logger.Warn("transferring leadership to a member that keeps the feature level too low for this release",
			"to", formatID(id), "its-feature-level", speaks, "needed", l.floor())
		l.r.TransferLeader(id)
	}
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
// call Allow themselves. Levels up to machine.Floor are allowed at once, because a command is not
// proposed before the cluster has reached it.
func (n *Node) Allow(ctx context.Context, what string, since machine.Level) error {
	allowed := func() bool { return max(n.View().Level, machine.Floor) >= since }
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

const (
	// behindLogInterval is how often the leader logs the members that prevent raising the level.
	behindLogInterval = time.Minute
	// floorLogInterval replaces behindLogInterval below the floor, where clients are waiting.
	floorLogInterval = 5 * time.Second
)

// logBehind logs why the feature level does not rise. It waits one interval first, because mixed
// releases are normal during a rolling upgrade.
func (n *Node) logBehind(s *Stepper) {
	v, behind, interval := n.View(), s.Behind(), behindLogInterval
	// A member that has not applied an entry of the current term may only be catching up.
	tooLow := s.isBelowFloor() && s.Leader() != 0 && v.Term >= s.Term()
	if tooLow {
		interval = floorLogInterval
	}
	if len(behind) == 0 && !tooLow {
		n.behindSince = n.now()
		return
	}
	if n.now()-n.behindSince < interval {
		return
	}
	n.behindSince = n.now()

	if len(behind) == 0 {
		behind = []uint64{s.Leader()}
	}
	names := make([]string, len(behind))
	for i, id := range behind {
		names[i] = formatID(id)
		if m, _ := n.findMember(id); m.Name != "" {
			names[i] += " (" + m.Name + ")"
		}
	}
	if tooLow {
		n.cfg.Logger.Warn("this member serves no clients, because the cluster's feature level is too low: "+
			"upgrade the other members, and remove --max-feature-level from each that has it",
			"waiting-for", names, "feature-level", v.Level, "needed", s.floor())
		return
	}
	n.cfg.Logger.Warn("cannot raise the cluster's feature level: some members run an earlier release or are unreachable, or hold the level with --max-feature-level; "+
		"new features are unavailable until they are upgraded, started without that flag, or removed",
		"members", names, "feature-level", v.Level, "speaks", s.cfg.Speaks)
}
