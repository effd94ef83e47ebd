package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/wal"
)

// join looks up this member's ID and creates its empty log. The leader sends the state later.
func (r *recovered) join(ctx context.Context, cfg *Config, wcfg wal.Config) error {
	// Call join.Seek if it has not been called yet. That is the case if the previous start crashed
	// while creating the log.
	if len(cfg.JoinPeers) > 0 && r.joiner.Visitor == "" {
		if bootstraps, err := join.Seek(ctx, r.joiner); err != nil || bootstraps {
			return cmp.Or(err, fmt.Errorf("%s: %w", cfg.Dir, ErrPartialBootstrap))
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
	r.hard = hardStateAtLeast(nil, wal.Position{})
	return join.Joined(r.joiner)
}

// rejoin is called for a member that joined but crashed before receiving any state. It queries the
// peers to check that the member still belongs to the cluster. If no peer responds, the member
// starts anyway and waits for the leader.
func (r *recovered) rejoin(ctx context.Context, cfg *Config) error {
	infos, _, err := join.FetchPeers(ctx, r.joiner)
	if errors.Is(err, join.ErrTooOld) {
		return err
	}
	if err != nil {
		cfg.Logger.Info("no peer responded; waiting for the leader to send its state", "reason", strings.ReplaceAll(err.Error(), "\n", "; "))
		return nil
	}
	foreign := func(i join.Info) bool { return i.ClusterID != r.clusterID }
	if !slices.ContainsFunc(infos, func(i join.Info) bool { return !foreign(i) }) {
		return fmt.Errorf("%w: %s contains the data of member %s of cluster %s, but the peers belong to cluster %s", ErrForeignDir, cfg.Dir, formatID(r.id), formatID(r.clusterID), formatID(infos[0].ClusterID))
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

// promoteSelf runs on a learner that added itself to the cluster, and requests promotion until it
// becomes a voter. The member does not report readiness until then. If it did, a rolling
// replacement could stop the next member before this one counts toward the quorum.
func (n *Node) promoteSelf() {
	retry := time.NewTicker(n.cfg.Tick * 5)
	defer retry.Stop()
	for lastReason := ""; n.ctx.Err() == nil; {
		if !n.IsLearner() {
			return
		}
		_, err := n.PromoteMember(n.ctx, n.Member.ID)
		if err == nil {
			n.cfg.Logger.Info("this member has caught up and is now a voter", "member-id", formatID(n.Member.ID))
			return
		}
		if reason := err.Error(); reason != lastReason {
			lastReason = reason
			n.cfg.Logger.Info("cannot promote this learner to a voter yet", "waits-for", reason)
		}
		select {
		case <-n.ctx.Done():
		case <-retry.C:
		}
	}
}
