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

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
)

// A member that has its data goes by them, as etcd does: the flags that describe how a cluster is founded or joined matter at the
// first start alone, and are out of date as soon as members come, go or move. But they may show that the directory is not the one
// that was meant:
//
//   - it is a copy, or another member's: two would vote under one id;
//   - the flags lead to another cluster than the data: both would serve, and clients write to either.

// Refusals of a directory that holds a member's data.
var (
	ErrTwin = errors.New("this member runs already, elsewhere: the directory is a copy, and two must not vote under one id; " +
		"to add a member, delete the directory and run `muster ctl member add`, or start with --join")
	ErrOldData = errors.New("this member had more in its log than its directory has: that is an older copy, or its disk has lost writes; " +
		"delete the directory and, unless the member is started with --join, run `muster ctl member replace`")
	ErrOtherCluster = errors.New("the data are those of a cluster of its own, and the flags lead to another one: to join that, delete the data directory; to go on with these data, leave out the flags that name its members")
)

// checkIdentity refuses a directory that was meant for another member, as far as flags and data alone tell.
// Flags may lag behind membership changes. So they only count when neither the cluster nor this member's name or URLs fit, and
// they name somebody else. One that has not told its name yet and has moved is known by the others in the flags.
func (r *recovered) checkIdentity(cfg *Config) error {
	_, self, clusterID, err := initialMembers(cfg)
	if err != nil || clusterID == r.clusterID || self == r.id {
		return nil
	}
	namesOthers := len(cfg.InitialCluster) > 1
	if r.alone() && !namesOthers {
		return nil
	}
	was := "at peer URLs this directory does not know"
	for _, m := range r.machine.Publish().Members {
		if m.ID != r.id {
			continue
		}
		if m.Name == "" && r.namedIn(cfg) {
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
		was = "at " + strings.Join(m.PeerURLs, ",")
		if m.Name != "" {
			was = fmt.Sprintf("named %q %s", m.Name, was)
		}
	}
	return fmt.Errorf("%w: %s holds member %s %s, of cluster %s; the flags describe member %s, %s=%s, of cluster %s: "+
		"give --name, --initial-cluster and --initial-advertise-peer-urls as they were when this directory was made, or use another --data-dir",
		ErrForeignDir, cfg.Dir, membership.FormatID(r.id), was, membership.FormatID(r.clusterID),
		membership.FormatID(self), cfg.Name, strings.Join(cfg.InitialCluster[cfg.Name], ","), membership.FormatID(clusterID))
}

// defaultName is that of a member whose flags say nothing of it.
const defaultName = "default"

// alone reports whether this member is its whole cluster, as far as its log knows.
func (r *recovered) alone() bool {
	v := r.machine.Publish()
	return len(v.Members) == 1 && !slices.ContainsFunc(r.entries, func(e *raftpb.Entry) bool { return e.GetIndex() > v.Index && addsMember(e) })
}

func addsMember(e *raftpb.Entry) bool {
	if e.GetType() == raftpb.EntryType_EntryNormal {
		return false
	}
	cc, err := decodeConfChange(e)
	return err != nil || slices.ContainsFunc(cc.GetChanges(), func(c *raftpb.ConfChangeSingle) bool {
		return c.GetType() == raftpb.ConfChangeType_ConfChangeAddNode || c.GetType() == raftpb.ConfChangeType_ConfChangeAddLearnerNode
	})
}

// namedIn reports whether the flags name another member of this one's cluster.
func (r *recovered) namedIn(cfg *Config) bool {
	for _, m := range r.machine.Publish().Members {
		if m.ID != r.id && slices.ContainsFunc(cfg.joiner().OtherURLs(), func(u string) bool { return slices.Contains(m.PeerURLs, u) }) {
			return true
		}
	}
	return false
}

// lookAround asks at the URLs where flags and data differ who is there, before this member says a word.
func (m *Member) lookAround(ctx context.Context, cfg *Config) error {
	peers := m.Peers()
	was, own := peers[m.ID], cfg.InitialCluster[cfg.Name]
	if len(m.View().Members) == 0 || len(was) == 0 || len(own) == 0 { // it has yet to be brought up
		return nil
	}
	var ask []join.Peer
	if !slices.ContainsFunc(own, func(u string) bool { return slices.Contains(was, u) }) {
		m.movedTo = own
		ask = append(ask, join.Peer{Name: "this member", URLs: was})
	}
	strangers := slices.DeleteFunc(cfg.joiner().OtherURLs(), func(u string) bool {
		return slices.ContainsFunc(slices.Collect(maps.Values(peers)), func(urls []string) bool { return slices.Contains(urls, u) })
	})
	ask = append(ask, join.EachURL(strangers)...)
	m.strangers.unheard = slices.Clone(strangers)
	if len(ask) == 0 {
		m.tellApart(cfg, was, strangers)
		return nil
	}
	start := rand.Text()
	infos, err := askWhileStarting(ctx, cfg, start, ask)
	if err != nil {
		return err
	}
	for _, info := range infos {
		switch {
		case info.Start == start: // where it was still leads here: the flags are out of date
			m.movedTo = nil
		case len(info.Members) == 0:
		case info.ClusterID == m.ClusterID && info.Self == m.ID && !m.alone: // two of a cluster of one don't vote together
			return fmt.Errorf("%w (member %s answers at %s; %s is the copy)", ErrTwin, formatID(m.ID), info.At, cfg.Dir)
		case !slices.Contains(strangers, info.At):
		case info.ClusterID != m.ClusterID && m.founder != nil && m.alone:
			return fmt.Errorf("%w (%s holds cluster %s, of which this is the only member; cluster %s answers at %s)",
				ErrOtherCluster, cfg.Dir, formatID(m.ClusterID), formatID(info.ClusterID), info.At)
		default:
			m.strangers.heard(cfg, m.ClusterID, &info)
		}
	}
	m.tellApart(cfg, was, strangers)
	return nil
}

// askWhileStarting asks members that may not be there. This one is known by a random name meanwhile, as it may be asked itself.
func askWhileStarting(ctx context.Context, cfg *Config, start string, peers []join.Peer) ([]join.Info, error) {
	own, err := json.Marshal(join.Info{Version: join.FirstInfoVersion, Start: start})
	if err != nil {
		return nil, err
	}
	defer transport.Answer(ctx, cfg.PeerListeners, cfg.Tokens, own)()
	ctx, cancel := context.WithTimeout(ctx, join.AskTime)
	defer cancel()
	infos, _ := join.AskAll(ctx, cfg.joiner(), peers)
	return infos, nil
}

// tellApart logs what the flags say otherwise than the data.
func (m *Member) tellApart(cfg *Config, was, strangers []string) {
	own := cfg.InitialCluster[cfg.Name]
	if len(m.movedTo) > 0 && !m.alone {
		cfg.Logger.Warn("this member has moved from the peer URLs that the cluster knows it at", "from", was, "to", own,
			"remedy", fmt.Sprintf("muster ctl member update %s --peer-urls=%s", formatID(m.ID), strings.Join(own, ",")))
	}
	// A list for --join is alike for all, and has those that are yet to come.
	strangers = slices.DeleteFunc(slices.Clone(strangers), func(u string) bool { return slices.Contains(cfg.JoinPeers, u) })
	if len(strangers) > 0 {
		cfg.Logger.Warn("the flags name members that the cluster doesn't have, and the data count", "peer-urls", strangers,
			"remedy", "`muster ctl member list` shows who belongs to the cluster")
	}
	before := membership.MemberID(slices.Sorted(slices.Values(own)), firstToken, 0)
	if cfg.Token != firstToken && before == m.ID {
		cfg.Logger.Warn("the cluster was founded with another --initial-cluster-token, and the data count", "data", firstToken, "flags", cfg.Token,
			"remedy", "to found a new cluster here, use another --data-dir")
	}
}

// firstToken is the token of a cluster whose flags say nothing of one.
const firstToken = "etcd-cluster"

// Peers are those of the Member. Of a member that has moved they say so, or nobody who has yet to learn of that could connect to it.
func (n *Node) Peers() map[uint64][]string {
	peers := n.Member.Peers()
	if at, ok := peers[n.Member.ID]; ok && len(n.movedTo) > 0 {
		at = slices.Clone(at)
		for _, u := range n.movedTo {
			if !slices.Contains(at, u) {
				at = append(at, u)
			}
		}
		peers[n.Member.ID] = at
	}
	return peers
}

// adoptURLs has a member that is its whole cluster advertise where it has moved to: a container has another address at each start,
// and nobody else could tell the cluster.
func (n *Node) adoptURLs() {
	if len(n.movedTo) == 0 || len(n.Members()) != 1 {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.cfg.RequestTimeout)
	defer cancel()
	_, err := n.UpdateMember(ctx, n.Member.ID, n.movedTo)
	n.cfg.Logger.Info("this member, the only one of its cluster, advertises the peer URLs that its flags say", "peer-urls", n.movedTo, "error", err)
}
