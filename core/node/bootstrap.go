package node

import (
	"context"

	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
)

// IsNewLoneCluster reports whether this member has bootstrapped a single-member cluster and has not
// yet been its leader. Such a member may campaign after bootstrap.GracePeriod, unless
// HandleForeignPeer returned an error.
func (m *Member) IsNewLoneCluster() bool { return m.guard != nil && m.guard.New }

// Bootstrapping reports whether this member is an initial member of its cluster and had received no
// log entry when it was opened. That remains true across restarts, as long as no entry has arrived.
// It is false for a joining member and for a member with restored or imported data.
func (m *Member) Bootstrapping() bool { return m.bootstrapping }

// FromEtcd is like Bootstrapping for a member with data that was imported or restored from etcd. Any
// data that Muster has served differs from that by having a leader's time in it.
func (m *Member) FromEtcd() bool { return m.fromEtcd }

// HandleForeignPeer is called when a member of another cluster tries to connect and addresses this
// member by its ID. urls are that member's peer URLs. If HandleForeignPeer returns an error, this
// member must stop.
func (m *Member) HandleForeignPeer(ctx context.Context, urls []string) error {
	return m.guard.CheckForeignPeer(ctx, m.ID, m.ClusterID, urls)
}

// awaitPeers delays the first election of a new single-member cluster, so that any former peers can
// connect first. It returns false if the node stops during the wait.
func (n *Node) awaitPeers() bool {
	if !n.IsNewLoneCluster() {
		return true
	}
	if !retry.Sleep(n.ctx, bootstrap.GracePeriod) {
		return false
	}
	n.foreignCheck <- struct{}{} // wait for any HandleForeignPeer call to finish
	<-n.foreignCheck
	return n.ctx.Err() == nil
}

// HandleForeignPeer stops this member if it turns out to belong to the cluster of the peer at urls.
// While one call runs, other calls return at once, because those peers will retry.
func (p *peerHandler) HandleForeignPeer(ctx context.Context, urls []string) {
	if !chanutil.TryAcquire(p.foreignCheck) {
		return
	}
	defer func() { <-p.foreignCheck }()
	if err := p.Member.HandleForeignPeer(ctx, urls); err != nil {
		(*Node)(p).stop(err)
	}
}
