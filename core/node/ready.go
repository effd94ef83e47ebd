package node

import (
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
)

// WaitReady waits until this member has passed a read barrier and has published its name.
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
func (n *Node) Alive(ctx context.Context) error { return n.runOnLoop(ctx, func(*Stepper) {}) }

// runOnLoop calls f on the loop goroutine and waits for it. After an error, f may still run.
func (n *Node) runOnLoop(ctx context.Context, f func(*Stepper)) error {
	finished := make(chan struct{})
	n.inbox.post(event{call: func(s *Stepper) {
		defer close(finished)
		f(s)
	}})
	select {
	case <-finished:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-n.done:
		return ErrStopped
	}
}

// publishSelf proposes this member's name and client URLs, retrying until they are applied. It runs
// at every start, even if they are unchanged, because the log entry triggers a hash check. That
// check detects damaged data even in an idle cluster.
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
	m, ok := n.findMember(n.Member.ID)
	if !ok {
		return n.Removed() // a removed member has nothing to publish
	}
	missing := func(u string) bool { return !slices.Contains(m.ClientURLs, u) }
	return m.Name == n.cfg.Name && len(m.ClientURLs) == len(n.cfg.ClientURLs) && !slices.ContainsFunc(n.cfg.ClientURLs, missing)
}
