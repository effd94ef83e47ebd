package node

import (
	"context"

	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/internal/retry"
)

// Founding reports whether this member has founded a cluster alone and not begun to lead
// it: it may do so after the founding.Time, unless Sought gave an error.
func (m *Member) Founding() bool { return m.founder != nil && m.founder.New }

// Bootstrapping reports whether this member was opened as an initial member that had never received
// a log entry, however often it had been started. It is false for a member that joins, and for one
// with restored or converted data.
func (m *Member) Bootstrapping() bool { return m.bootstrapping }

// Sought is told that a member of another cluster, which is at urls, looks for this one. An error says why this member has to stop.
func (m *Member) Sought(ctx context.Context, urls []string) error {
	return m.founder.Sought(ctx, m.ID, m.ClusterID, urls)
}

// awaitPeers returns once a member that is alone may lead; false if it stops.
func (n *Node) awaitPeers() bool {
	if !n.Founding() {
		return true
	}
	if !retry.Sleep(n.ctx, bootstrap.Time) {
		return false
	}
	n.sought <- struct{}{} // after who was asked back
	<-n.sought
	return n.ctx.Err() == nil
}

// Sought stops this member if another cluster knows it. Who looks for it does so again:
// one at a time is enough.
func (p *peerHandler) Sought(ctx context.Context, urls []string) {
	select {
	case p.sought <- struct{}{}:
	default:
		return
	}
	defer func() { <-p.sought }()
	if err := p.Member.Sought(ctx, urls); err != nil {
		(*Node)(p).stop(err)
	}
}
