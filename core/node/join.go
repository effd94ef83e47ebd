package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/wal"
)

// join makes the directory that of a member about to be brought up.
func (r *recovered) join(ctx context.Context, cfg *Config, wcfg wal.Config) error {
	if len(cfg.JoinPeers) > 0 && r.joiner.Visitor == "" { // a crash came before the log was there
		if founds, err := join.Seek(ctx, r.joiner); err != nil || founds {
			return cmp.Or(err, fmt.Errorf("%s: %w", cfg.Dir, ErrHalfFounded))
		}
	}
	self, info, err := join.LookUp(ctx, r.joiner)
	if err != nil {
		return err
	}
	cfg.Logger.Info("joining a cluster", "member-id", formatID(self.ID), "cluster-id", formatID(info.ClusterID), "learner", self.IsLearner)
	log, err := wal.Create(wcfg, wal.Metadata{NodeID: self.ID, ClusterID: info.ClusterID}, wal.Position{})
	if err != nil {
		return err
	}
	r.log, r.id, r.clusterID, r.peers = log, self.ID, info.ClusterID, info.Members
	r.hard = raisedTo(nil, wal.Position{})
	return join.Joined(r.joiner)
}

// rejoin asks the peers whether this member, which crashed before it was
// brought up, is still wanted. If none answers, the leader will.
func (r *recovered) rejoin(ctx context.Context, cfg *Config) error {
	infos, _, err := join.AskPeers(ctx, r.joiner)
	if errors.Is(err, join.ErrTooOld) {
		return err
	}
	if err != nil {
		cfg.Logger.Info("waiting to be brought up by the leader; no peer could be asked", "reason", strings.ReplaceAll(err.Error(), "\n", "; "))
		return nil
	}
	foreign := func(i join.Info) bool { return i.ClusterID != r.clusterID }
	if !slices.ContainsFunc(infos, func(i join.Info) bool { return !foreign(i) }) {
		return fmt.Errorf("%w: %s holds member %s of cluster %s, the peers belong to %s", ErrForeignDir, cfg.Dir, formatID(r.id), formatID(r.clusterID), formatID(infos[0].ClusterID))
	}
	for _, info := range slices.DeleteFunc(infos, foreign) {
		if slices.Contains(info.Removed, r.id) {
			return ErrRemoved
		}
		if isMember(info.Members, r.id) {
			r.peers = info.Members
		}
	}
	return nil
}

// seekVote has a learner that joined by itself be given its vote. Until then it isn't ready: who
// replaces members one after another would go on to the next while this one doesn't count.
func (n *Node) seekVote() {
	retry := time.NewTicker(n.cfg.Tick * 5)
	defer retry.Stop()
	for told := ""; n.ctx.Err() == nil; {
		i := slices.IndexFunc(n.Members(), func(m membership.Member) bool { return m.ID == n.Member.ID })
		if i < 0 || !n.Members()[i].IsLearner {
			return
		}
		_, err := n.PromoteMember(n.ctx, n.Member.ID)
		if err == nil {
			n.cfg.Logger.Info("this member has caught up and votes from now on", "member-id", formatID(n.Member.ID))
			return
		}
		if why := err.Error(); why != told {
			told = why
			n.cfg.Logger.Info("this member does not vote yet", "waits-for", why)
		}
		select {
		case <-n.ctx.Done():
		case <-retry.C:
		}
	}
}
