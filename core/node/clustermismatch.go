package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/retry"
)

// A member's flags may refer to one cluster while its data belongs to another; see identity.go. The
// cluster that the flags refer to may not be running yet, so the member keeps probing the URLs in
// its flags. It reports a mismatch for as long as the other cluster answers. The problem
// would otherwise go unnoticed, because each of the two clusters looks healthy.

// TwoClusters is the prefix of the status error that a member reports when its flags refer to
// another cluster, or when it dials or is dialed by a member of one.
const TwoClusters = "two clusters: "

// ForeignPeer returns the status error of a member that finds another cluster in place of the peer
// with the given ID. Clients match the text, so it must not change.
func ForeignPeer(id uint64) string {
	return TwoClusters + "the peer URL of member " + formatID(id) + " leads to another cluster"
}

// clusterMismatch tracks the peer URLs that appear in this member's flags but do not belong to any
// member of its cluster.
type clusterMismatch struct {
	unanswered []string // URLs that remain to be probed
	message    atomic.Pointer[string]
	rival      atomic.Pointer[rival] // the latest
}

// A rival is a member with other data that takes this member for its peer.
type rival struct {
	transport.Caller
	calledAt time.Time
}

// rivalMemory is several times a refused member's pause between dials.
const rivalMemory = 5 * time.Second

var errOtherData = errors.New(transport.OtherData + ": it was reverted or restored; see " + Runbook)

// screenCaller notes a rival, and refuses it if the transport would not. A rival never stops a member that
// has served, because that member may hold the only copy of acknowledged writes.
func (n *Node) screenCaller(c transport.Caller) (err error) {
	if c.ClusterID == n.Member.ClusterID {
		// No member can be added without the only voter.
		changed, v := n.tail.changed.Load(), n.View()
		if v.Index < changed || !isOnlyVoter(v, n.Member.ID) || n.MemberStatus(c.ID) != transport.Unknown {
			return nil
		}
		err = errOtherData
	}
	n.mismatch.rival.Store(&rival{c, time.Now()})
	return err
}

// errors returns the errors for this member's status.
func (s *clusterMismatch) errors() []string {
	if r := s.rival.Load(); r != nil && time.Since(r.calledAt) < rivalMemory {
		return []string{fmt.Sprintf(
			"%sthe member at %s (cluster %s) has other data, and takes this member for its peer",
			TwoClusters, strings.Join(r.URLs, ","), formatID(r.ClusterID))}
	}
	if text := s.message.Load(); text != nil {
		return []string{*text}
	}
	return nil
}

// The method record handles a response from a URL in s.unanswered. It reports a mismatch if
// the responding member belongs to another cluster.
func (s *clusterMismatch) record(cfg *Config, clusterID uint64, info *join.Info) {
	if info.ClusterID == clusterID {
		s.unanswered = slices.DeleteFunc(s.unanswered, func(u string) bool { return u == info.At })
		return
	}
	text := fmt.Sprintf("%sthis member's flags refer to cluster %s at %s, but its data belongs to cluster %s",
		TwoClusters, formatID(info.ClusterID), info.At, formatID(clusterID))
	if s.message.Swap(&text) != nil {
		return
	}
	cfg.Logger.Error("two clusters: this member's flags and its data directory refer to different clusters; staying in the cluster of the data directory",
		"cluster-id", formatID(clusterID), "other-cluster-id", formatID(info.ClusterID), "other-at", info.At,
		"remedy", "remove the other cluster's URL from --join or --initial-cluster or, to join that cluster, move the data directory aside")
}

// probeUnknownURLs queries the remaining URLs, with exponential backoff. If a member of this cluster
// responds, it has moved, and is dialed there too. Members that have all moved thus find each other.
func (n *Node) probeUnknownURLs() {
	s := &n.mismatch
	backoff := retry.Backoff{First: 10 * n.cfg.Tick, Max: 600 * n.cfg.Tick}
	for len(s.unanswered) > 0 && backoff.Wait(n.ctx) {
		ctx, cancel := context.WithTimeout(n.ctx, join.ProbeTimeout)
		infos, _ := join.FetchAll(ctx, n.cfg.joinConfig(), join.EachURL(s.unanswered))
		cancel()
		infos = join.WithMembers(infos)
		if slices.ContainsFunc(infos, func(i join.Info) bool { return i.ClusterID != n.Member.ClusterID }) {
			backoff.Reset()
		} else {
			s.message.Store(nil)
		}
		for _, info := range infos {
			if info.ClusterID == n.Member.ClusterID {
				n.peers.AddURLs(info.Self, []string{info.At})
			}
			s.record(&n.cfg, n.Member.ClusterID, &info)
		}
	}
}
