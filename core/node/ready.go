package node

import (
	"context"
	"time"

	"github.com/musterhq/muster/core/machine"
)

// WaitReady waits until this member has a leader, has passed a read barrier and has published its
// name.
func (n *Node) WaitReady(ctx context.Context) error {
	select {
	case <-n.ready:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-n.done:
		if err := n.Err(); err != nil {
			return err
		}
		return ErrStopped
	}
}

// Alive returns nil once the loop responds. It needs neither a leader nor a working disk.
func (n *Node) Alive(ctx context.Context) error {
	answered := make(chan struct{})
	n.inbox.post(event{call: func(*Stepper) { close(answered) }})
	select {
	case <-answered:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-n.done:
		return ErrStopped
	}
}

// publishSelf proposes this member's name and client URLs, retrying until they are applied. It does
// so at every start, even if they are unchanged: the entry triggers a hash check, which detects
// damaged data even in an idle cluster.
func (n *Node) publishSelf() {
	body := machine.EncodeMemberAttributes(n.Member.ID, n.cfg.Name, n.cfg.ClientURLs)
	retry := time.NewTicker(10 * n.cfg.Tick)
	defer retry.Stop()
	proposed := false
	for n.ctx.Err() == nil {
		if err := n.ReadBarrier(n.ctx); err == nil {
			if proposed && n.isPublished() {
				n.adoptURLs()
				if len(n.cfg.JoinPeers) > 0 {
					n.promoteSelf()
				}
				close(n.ready)
				return
			}
			if _, err := n.Propose(n.ctx, machine.MemberAttributes, body, "", 0); err == nil {
				proposed = true
				continue
			}
		}
		select {
		case <-n.ctx.Done():
		case <-retry.C:
		}
	}
}

func (n *Node) isPublished() bool {
	for _, m := range n.Members() {
		if m.ID == n.Member.ID {
			return m.Name == n.cfg.Name && equalSets(m.ClientURLs, n.cfg.ClientURLs)
		}
	}
	return n.Removed() // a removed member has nothing to publish
}

func equalSets(a, b []string) bool {
	if len(a) != len(b) {
		return false
	}
	have := map[string]bool{}
	for _, s := range a {
		have[s] = true
	}
	for _, s := range b {
		if !have[s] {
			return false
		}
	}
	return true
}
