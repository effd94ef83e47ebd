package node

import (
	"context"

	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/internal/retry"
)

// IsNewLoneCluster reports whether this member has bootstrapped a single-member cluster that it has
// not yet led. It may campaign after bootstrap.GracePeriod, unless HandleForeignPeer returned an
// error.
func (m *Member) IsNewLoneCluster() bool { return m.guard != nil && m.guard.New }

// Bootstrapping reports whether this member was opened as an initial member that had never received
// a log entry, however often it had been started. It is false for a member that joins, and for one
// with restored or converted data.
func (m *Member) Bootstrapping() bool { return m.bootstrapping }

// HandleForeignPeer handles a connection attempt by a member of another cluster, located at urls,
// that expects this member's ID here. If it returns an error, this member must stop.
func (m *Member) HandleForeignPeer(ctx context.Context, urls []string) error {
	return m.guard.CheckForeignPeer(ctx, m.ID, m.ClusterID, urls)
}

// awaitPeers waits until a lone member may campaign. It returns false if the node stops first.
func (n *Node) awaitPeers() bool {
	if !n.IsNewLoneCluster() {
		return true
	}
	if !retry.Sleep(n.ctx, bootstrap.GracePeriod) {
		return false
	}
	n.foreignCheck <- struct{}{} // wait for a running HandleForeignPeer
	<-n.foreignCheck
	return n.ctx.Err() == nil
}

// HandleForeignPeer stops this member if it belongs to another cluster. Concurrent calls are
// dropped, because the peer retries.
func (p *peerHandler) HandleForeignPeer(ctx context.Context, urls []string) {
	select {
	case p.foreignCheck <- struct{}{}:
	default:
		return
	}
	defer func() { <-p.foreignCheck }()
	if err := p.Member.HandleForeignPeer(ctx, urls); err != nil {
		(*Node)(p).stop(err)
	}
}
