package node

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/internal/retry"
)

// A member's flags may lead to another cluster than its data; see identity.go. That one may also come up later than this
// member, so it goes on asking, and tells its operators of it for as long as it runs: each of two clusters looks healthy.

// TwoClusters begins what the status of a member says whose flags lead to another cluster.
const TwoClusters = "two clusters: "

// strangers are the URLs in a member's flags where its cluster has no member.
type strangers struct {
	unheard []string // no member has answered there yet
	foreign atomic.Pointer[string]
}

// heard takes the answer of a member at one of the URLs.
func (s *strangers) heard(cfg *Config, clusterID uint64, info *join.Info) {
	s.unheard = slices.DeleteFunc(s.unheard, func(u string) bool { return u == info.At })
	if info.ClusterID == clusterID {
		return
	}
	text := fmt.Sprintf("%sthe flags of this member lead to cluster %s at %s, and its data are those of cluster %s",
		TwoClusters, formatID(info.ClusterID), info.At, formatID(clusterID))
	s.foreign.Store(&text)
	cfg.Logger.Error("two clusters: the flags lead to another one than the data of this member, which go on as they are",
		"cluster-id", formatID(clusterID), "other-cluster-id", formatID(info.ClusterID), "other-at", info.At,
		"remedy", "take its URL out of --join or --initial-cluster or, if this member was to join it, delete the data directory")
}

// keepAsking asks where nobody was when this member started, ever more seldom.
func (n *Node) keepAsking() {
	s := &n.strangers
	backoff := retry.Jittered(10*n.cfg.Tick, 600*n.cfg.Tick)
	for len(s.unheard) > 0 && backoff.Wait(n.ctx) {
		ctx, cancel := context.WithTimeout(n.ctx, join.AskTime)
		infos, _ := join.AskAll(ctx, n.cfg.joiner(), join.EachURL(s.unheard))
		cancel()
		for _, info := range join.Knowing(infos) {
			s.heard(&n.cfg, n.Member.ClusterID, &info)
		}
	}
}
