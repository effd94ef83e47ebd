package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/retry"
)

// Raft protects a member only if it needs the votes of its old peers. A restored member does not, and
// neither does one whose disk was reverted to when it was the only voter. Their data may not even name
// those peers, but the peers keep dialing. Such a member therefore listens for them before it starts raft.

const (
	// callerTime covers a peer's pause between dials, and one lost packet.
	callerTime = 1500 * time.Millisecond
	// oldQuorumGone is how long an old cluster must lack a quorum, so that a restart does not count.
	oldQuorumGone = 10 * time.Second
)

// AwaitsOldCluster starts the startup status of a restored member that has seen its old cluster.
// Clients match the text, so it must not change.
const AwaitsOldCluster = "it was restored, and waits for its old cluster at "

// A callerSet collects callers. It is safe for concurrent use.
type callerSet struct {
	mu  sync.Mutex
	set map[[2]uint64]transport.Caller
}

func (s *callerSet) add(c transport.Caller) {
	const limit = 64
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.set) < limit {
		s.set[[2]uint64{c.ClusterID, c.ID}] = c
	}
}

// take returns the callers since the last call.
func (s *callerSet) take() []transport.Caller {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer clear(s.set)
	return slices.Collect(maps.Values(s.set))
}

// checkOldCluster blocks a restored member whose old cluster has a quorum. It returns ErrOldData if a
// member that could serve alone has an outdated copy of its cluster's data.
func (n *Node) checkOldCluster(ctx context.Context) error {
	if err := n.checkOutdatedMark(); err != nil {
		return err
	}
	mark, err := n.readOldClusterMark()
	if err != nil {
		return err
	}
	mayBeReverted := n.onlyVoter && !n.IsNewLoneCluster()
	if n.cfg.IgnoreOldCluster || len(n.cfg.PeerListeners) == 0 || !n.restored && !mayBeReverted {
		return nil
	}

	callers := &callerSet{set: map[[2]uint64]transport.Caller{}}
	port := transport.Config{Listeners: n.cfg.PeerListeners, Tokens: n.cfg.Tokens, VerifyPeer: n.cfg.Vouch}
	var info []byte
	if n.restored || n.guard == nil { // its emptied peers must not bootstrap meanwhile
		info, _ = n.Info() // fails only while raft runs
	}
	defer transport.NoteCallers(ctx, port, info, callers.add)()
	if mark != "" && mark != markReplaces {
		return n.stayBlocked(ctx, mark, "had a quorum at an earlier start")
	}
	listen := callerTime
	if !slices.ContainsFunc(n.cfg.PeerListeners, isReachable) {
		listen = bootstrap.GracePeriod
	}
	// Connections have waited in the kernel while the data was loaded.
	if !retry.Sleep(ctx, max(listen-n.now(), bootstrap.GracePeriod/2)) {
		return ctx.Err()
	}

	if n.restored {
		return n.awaitOldQuorum(ctx, callers, mark == markReplaces)
	}
	return n.checkReverted(ctx, callers.take())
}

// isReachable reports whether other machines can connect to l.
func isReachable(l net.Listener) bool {
	addr, ok := l.Addr().(*net.TCPAddr)
	return ok && !addr.IP.IsLoopback()
}

// describeMembers returns what the members at the URLs report, whatever their release.
func (c *Config) describeMembers(ctx context.Context, urls []string) []join.Info {
	ctx, cancel := context.WithTimeout(ctx, join.ProbeTimeout)
	defer cancel()
	cfg := c.joinConfig()
	cfg.Speaks = math.MaxUint8
	infos, _ := join.FetchAll(ctx, cfg, join.EachURL(urls))
	return join.WithMembers(infos)
}

// awaitOldQuorum returns once no other cluster that has dialed this member has a quorum. If one
// has, the member stays blocked, unless it replaces that cluster.
func (n *Node) awaitOldQuorum(ctx context.Context, callers *callerSet, replaces bool) error {
	var urls []string
	var seen, logged time.Time
	for {
		recent := slices.DeleteFunc(callers.take(), func(c transport.Caller) bool {
			return c.ClusterID == n.Member.ClusterID && !n.onlyVoter // it was restored together with this member
		})
		for _, c := range recent {
			urls = transport.MergeURLs(urls, c.URLs)
		}
		if hasQuorum(recent, n.cfg.describeMembers(ctx, urls), n.Member.ClusterID, n.onlyVoter) {
			if !replaces {
				return n.block(ctx, urls)
			}
			seen = time.Now()
		}
		if time.Since(seen) > oldQuorumGone {
			return ctx.Err()
		}

		if time.Since(logged) > time.Minute {
			logged = time.Now()
			n.reportOldQuorum(urls)
		}
		if !retry.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
}

func (n *Node) reportOldQuorum(urls []string) {
	at := strings.Join(urls, ",")
	n.cfg.WaitsFor(AwaitsOldCluster + at + " to stop")
	n.cfg.Logger.Warn("this member replaces a cluster that still has a quorum, and starts once that has stopped",
		"old-members", at)
}

// hasQuorum reports whether a majority of some cluster's voters have called or answered. Answers from the
// cluster own count only if countOwn is set.
func hasQuorum(callers []transport.Caller, infos []join.Info, own uint64, countOwn bool) bool {
	running := map[[2]uint64]bool{}
	for _, c := range callers {
		running[[2]uint64{c.ClusterID, c.ID}] = true
	}
	for _, info := range infos {
		running[[2]uint64{info.ClusterID, info.Self}] = countOwn || info.ClusterID != own
	}
	if len(infos) == 0 {
		return len(callers) > 1 // the size of their cluster is unknown
	}

	return slices.ContainsFunc(infos, func(info join.Info) bool {
		margin := 0
		for _, m := range info.Members {
			switch {
			case m.IsLearner:
			case running[[2]uint64{info.ClusterID, m.ID}]:
				margin++
			default:
				margin--
			}
		}
		return margin > 0
	})
}

// checkReverted returns ErrOldData if a caller knows more of this cluster than its only voter does.
func (n *Node) checkReverted(ctx context.Context, callers []transport.Caller) error {
	for _, c := range callers {
		if c.ClusterID != n.Member.ClusterID || n.MemberStatus(c.ID) == transport.Removed {
			continue
		}
		isAhead := n.alone
		for _, info := range n.cfg.describeMembers(ctx, c.URLs) {
			isAhead = !n.hasOtherHistory(info) && (isAhead || info.Index > n.logEnd)
		}
		if isAhead {
			marked := datadir.ReplaceFile(n.cfg.FS, n.cfg.Dir, datadir.Outdated, n.outdatedMark())
			return errors.Join(n.revertedError("the member at "+strings.Join(c.URLs, ",")), marked)
		}
	}
	return nil
}

// hasOtherHistory tells apart two restores of one snapshot, which have the same cluster ID.
func (m *Member) hasOtherHistory(info join.Info) bool {
	own := m.View().History
	return own.Known() && info.History != "" && info.History != own.String()
}

func (n *Node) revertedError(witness string) error {
	return fmt.Errorf("%s: %w (%s has newer data; --ignore-old-cluster would serve without that)",
		n.cfg.Dir, ErrOldData, witness)
}

// outdatedMark returns the content of datadir.Outdated: the format's version and the cluster's ID.
func (n *Node) outdatedMark() []byte { return []byte("1 " + formatID(n.Member.ClusterID)) }

// checkOutdatedMark keeps a reverted member from serving at a later start, when its peers may be down.
func (n *Node) checkOutdatedMark() error {
	path := filepath.Join(n.cfg.Dir, datadir.Outdated)
	mark, err := datadir.ReadFile(n.cfg.FS, path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	case n.cfg.IgnoreOldCluster || !slices.Equal(mark, n.outdatedMark()):
		return n.cfg.FS.Remove(path)
	}
	return n.revertedError("at an earlier start, this member found that another")
}
