package node

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/termescape"
)

// As in etcd, a member's data directory takes precedence over the bootstrap and join flags. Those
// flags apply only to the first start, and become outdated as the membership changes. They can
// still reveal that the data directory is wrong in one of two ways:
//
//   - The directory is a copy, or belongs to another member. Two processes would then vote under
//     one ID.
//   - The directory belongs to a different cluster than the flags name. Clients could then write to
//     either cluster.

// Errors for a data directory that must not be used by this member.
var (
	ErrDuplicateMember = errors.New("this member is already running elsewhere: " +
		"the data directory is a copy of the running member's directory, and two processes must not vote under one ID")
	ErrOldData = errors.New("the log lacks entries that this member has acknowledged: " +
		"the directory is an older copy, or its disk has lost writes")
	ErrOtherCluster = errors.New("the data directory holds a single-member cluster, but the flags refer to another cluster: to join that cluster, move the data directory aside; to keep this data, remove the flags that name the other cluster's members")
)

// checkIdentity returns an error if the member has been removed, or if the flags show that the data
// directory belongs to another member. Flags may be outdated, so the directory is rejected only if
// its cluster ID, member name and URLs all differ from the flags.
//
// There is one exception. If the member's URLs changed before it published its name, the directory
// is accepted as long as the flags list another member of the same cluster.
func (r *recovered) checkIdentity(cfg *Config) error {
	if slices.Contains(r.machine.Publish().RemovedMembers, r.id) {
		return fmt.Errorf("%s: %w", cfg.Dir, ErrRemoved)
	}

	_, self, clusterID, err := initialMembers(cfg)
	if err != nil || clusterID == r.clusterID || self == r.id {
		return nil
	}
	namesOthers := len(cfg.InitialCluster) > 1
	if r.alone() && !namesOthers {
		return nil
	}
	stored := "with unknown peer URLs"
	for _, m := range r.machine.Publish().Members {
		if m.ID != r.id {
			continue
		}
		if m.Name == "" && r.sharesPeerWith(cfg) {
			return nil
		}
		if m.Name == cfg.Name && m.Name != defaultName || cfg.Name == defaultName && !namesOthers {
			return nil
		}
		for _, u := range cfg.InitialCluster[cfg.Name] {
			if slices.Contains(m.PeerURLs, u) {
				return nil
			}
		}
		stored = "at " + strings.Join(m.PeerURLs, ",")
		if m.Name != "" {
			stored = fmt.Sprintf("named %q %s", m.Name, stored)
		}
	}
	return fmt.Errorf("%w: %s contains the data of member %s (%s) of cluster %s, but the flags describe member %s (%s=%s) of cluster %s: "+
		"set --name, --initial-cluster and --initial-advertise-peer-urls as they were "+
		"when this directory was created, with --data-dir %s, or use this member's own directory",
		ErrForeignDir, cfg.Dir, membership.FormatID(r.id), stored, membership.FormatID(r.clusterID),
		membership.FormatID(self), cfg.Name, strings.Join(cfg.InitialCluster[cfg.Name], ","),
		membership.FormatID(clusterID), termescape.ShellWord(cfg.Dir))
}

// defaultName is the default of --name.
const defaultName = "default"

// alone reports whether this member is the only one in its cluster, according to both the state and
// the log.
func (r *recovered) alone() bool {
	v := r.machine.Publish()
	return len(v.Members) == 1 && !slices.ContainsFunc(r.entries, func(e *raftpb.Entry) bool { return e.GetIndex() > v.Index && addsMember(e) })
}

// onlyVoter is like alone, but allows learners.
func (r *recovered) onlyVoter() bool {
	v := r.machine.Publish()
	addsVoter := func(e *raftpb.Entry) bool {
		return e.GetIndex() > v.Index && hasConfChange(e, raftpb.ConfChangeType_ConfChangeAddNode)
	}
	return isOnlyVoter(v, r.id) && !slices.ContainsFunc(r.entries, addsVoter)
}

func isOnlyVoter(v *machine.View, id uint64) bool {
	return slices.Equal(v.ConfState.GetVoters(), []uint64{id}) && len(v.ConfState.GetVotersOutgoing()) == 0
}

func addsMember(e *raftpb.Entry) bool {
	return hasConfChange(e, raftpb.ConfChangeType_ConfChangeAddNode, raftpb.ConfChangeType_ConfChangeAddLearnerNode)
}

func hasConfChange(e *raftpb.Entry, types ...raftpb.ConfChangeType) bool {
	if e.GetType() == raftpb.EntryType_EntryNormal {
		return false
	}
	cc, err := decodeConfChange(e)
	return err != nil || slices.ContainsFunc(cc.GetChanges(), func(c *raftpb.ConfChangeSingle) bool {
		return slices.Contains(types, c.GetType())
	})
}

// sharesPeerWith reports whether the flags name another member of the recovered cluster.
func (r *recovered) sharesPeerWith(cfg *Config) bool {
	for _, m := range r.machine.Publish().Members {
		if m.ID != r.id && slices.ContainsFunc(cfg.joinConfig().OtherURLs(), func(u string) bool { return slices.Contains(m.PeerURLs, u) }) {
			return true
		}
	}
	return false
}

// probeMismatchedURLs contacts the peer URLs that differ between the flags and the data directory.
// This detects a running copy of this member, or a second cluster. It must run before this member
// sends any raft message. A second cluster stops only a member that bootstrapped alone, where a
// warning would go unnoticed. In a larger cluster, an outdated URL may have been reassigned.
func (m *Member) probeMismatchedURLs(ctx context.Context, cfg *Config) error {
	peers := m.Peers()
	stored, flagURLs := peers[m.ID], cfg.InitialCluster[cfg.Name]
	// A joining member that has not yet received the cluster's state has no stored URLs to compare
	// with the flags.
	if len(m.View().Members) == 0 || len(stored) == 0 || len(flagURLs) == 0 {
		return nil
	}
	// Peers includes former URLs until the log has been applied. A single member's whole log is
	// committed, so only its last update counts.
	for _, to := range m.tail.movesAfter(m.View().Index) {
		if m.alone && to.id == m.ID {
			stored = to.urls
		}
	}
	var targets []join.Peer
	if !slices.ContainsFunc(flagURLs, func(u string) bool { return slices.Contains(stored, u) }) {
		m.movedTo = flagURLs
		targets = append(targets, join.Peer{Name: "this member", URLs: stored})
	}
	unknown := slices.DeleteFunc(cfg.joinConfig().OtherURLs(), func(u string) bool {
		return slices.ContainsFunc(slices.Collect(maps.Values(peers)), func(urls []string) bool { return slices.Contains(urls, u) })
	})
	targets = append(targets, join.EachURL(unknown)...)
	m.mismatch.unanswered = slices.Clone(unknown)
	if len(targets) == 0 {
		m.logFlagMismatches(cfg, stored, unknown)
		return nil
	}
	start := rand.Text()
	infos, err := fetchWhileStarting(ctx, cfg, start, targets)
	if err != nil {
		return err
	}
	for _, info := range infos {
		switch {
		case info.Start == start: // the old URL still reaches this process
			m.movedTo = nil
		case len(info.Members) == 0:
		case info.ClusterID == m.ClusterID && info.Self == m.ID && m.alone:
			// Two copies of a single-member cluster do not vote in the same quorum, so both may run.
			cfg.Logger.Warn("the data directory is a copy of a running member's; "+
				"the two are now separate clusters, and neither sees the other's writes", "original", info.At,
				"remedy", "to add a member instead, stop this one, move "+cfg.Dir+" aside, "+
					"and see docs/operate/members.md")
		case info.ClusterID == m.ClusterID && info.Self == m.ID:
			return fmt.Errorf("%w (member %s is running at %s; the copied directory is %s)", ErrDuplicateMember, formatID(m.ID), info.At, cfg.Dir)
		case !slices.Contains(unknown, info.At):
		case info.ClusterID == m.ClusterID: // a member has moved; see probeUnknownURLs
		case info.ClusterID != m.ClusterID && m.guard != nil && m.alone:
			return fmt.Errorf("%w (%s contains the single-member cluster %s, but cluster %s is running at %s)",
				ErrOtherCluster, cfg.Dir, formatID(m.ClusterID), formatID(info.ClusterID), info.At)
		default:
			m.mismatch.record(cfg, m.ClusterID, &info)
		}
	}
	m.logFlagMismatches(cfg, stored, unknown)
	return nil
}

// fetchWhileStarting queries peers that may be down. While it waits, it answers incoming queries
// with the argument "start", which is a random ID of this process. If a response contains that ID,
// the URL leads back to this process.
func fetchWhileStarting(ctx context.Context, cfg *Config, start string, peers []join.Peer) ([]join.Info, error) {
	own, err := json.Marshal(join.Info{Version: join.FirstInfoVersion, Start: start})
	if err != nil {
		return nil, err
	}
	defer transport.ServeInfo(ctx, cfg.PeerListeners, cfg.Tokens, own)()
	ctx, cancel := context.WithTimeout(ctx, join.ProbeTimeout)
	defer cancel()
	infos, _ := join.FetchAll(ctx, cfg.joinConfig(), peers)
	return infos, nil
}

// logFlagMismatches logs the differences between the flags and the data.
func (m *Member) logFlagMismatches(cfg *Config, stored, unknown []string) {
	own := cfg.InitialCluster[cfg.Name]
	if len(m.movedTo) > 0 && !m.alone {
		cfg.Logger.Warn("this member's peer URLs differ from those registered in the cluster", "from", stored, "to", own,
			"remedy", fmt.Sprintf("muster ctl member update %s --peer-urls=%s",
				formatID(m.ID), termescape.ShellWord(strings.Join(own, ","))))
	}
	// All members share one --join list, which may name members that have not joined yet.
	unknown = slices.DeleteFunc(slices.Clone(unknown), func(u string) bool { return slices.Contains(cfg.JoinPeers, u) })
	if len(unknown) > 0 {
		cfg.Logger.Warn("ignoring peer URLs in the flags that belong to no member of the cluster", "peer-urls", unknown,
			"remedy", "`muster ctl member list` shows the cluster's members")
	}
	before := membership.MemberID(slices.Sorted(slices.Values(own)), defaultToken, 0)
	if cfg.Token != defaultToken && before == m.ID {
		cfg.Logger.Warn("ignoring --initial-cluster-token: the cluster was created with a different token", "data", defaultToken, "flags", cfg.Token,
			"remedy", "to create a new cluster, use another --data-dir")
	}
}

// defaultToken is the default of --initial-cluster-token.
const defaultToken = "etcd-cluster"

// Peers returns the result of Member.Peers. If this member's flags have new peer URLs, Peers adds
// them, so that other members can connect before the membership is updated.
func (n *Node) Peers() map[uint64][]string {
	peers := n.Member.Peers()
	if at, ok := peers[n.Member.ID]; ok && len(n.movedTo) > 0 {
		peers[n.Member.ID] = transport.MergeURLs(at, n.movedTo)
	}
	return peers
}

// adoptURLs applies only to a single-member cluster. It updates the member's registered peer URLs
// to match the flags. This is needed because a container may get a new address at each start, and
// no other member exists to make the change. In a larger cluster, the process could be a copy of a
// member that is only down.
func (n *Node) adoptURLs() {
	if len(n.movedTo) == 0 || len(n.Members()) != 1 {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.cfg.RequestTimeout)
	defer cancel()
	_, err := n.UpdateMember(ctx, n.Member.ID, n.movedTo)
	n.cfg.Logger.Info("updating the peer URLs of this single-member cluster to match the flags", "peer-urls", n.movedTo, "error", err)
}
