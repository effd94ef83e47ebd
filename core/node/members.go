package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

var (
	// ErrRemoved is the error with which a member stops after it was removed from its cluster.
	ErrRemoved = errors.New("this member was removed from the cluster; move its data directory aside before the host joins again")
	// ErrBadTransferee means that the target of a leadership transfer is not a voter.
	ErrBadTransferee = errors.New("cannot transfer leadership to this member: it is unknown or a learner")
	// ErrTransferTimeout means that a leadership transfer did not finish in time.
	ErrTransferTimeout = errors.New("leadership transfer timed out")
)

type requesterKey struct{}

// WithRequester returns a context whose membership changes are logged with the given user. The name
// is only a record: no release reads it when it checks or applies a change.
func WithRequester(ctx context.Context, user string) context.Context {
	return context.WithValue(ctx, requesterKey{}, user)
}

// AddMember adds a member with the given peer URLs. It returns the new member and the new member
// list. The new member must then be started with Config.Join.
//
// Membership changes may be sent to any member, which forwards them to the leader at most once. A
// rejected change returns an error defined in this package or in core/membership.
func (n *Node) AddMember(ctx context.Context, peerURLs []string, learner bool) (membership.Member, []membership.Member, error) {
	c := membership.Change{Op: membership.AddVoter}
	if learner {
		c.Op = membership.AddLearner
	}
	urls := slices.Sorted(slices.Values(peerURLs))
	c.Member = membership.Member{ID: n.FreshID(urls, n.cfg.Wall()), PeerURLs: urls, IsLearner: learner}
	all, err := n.changeMembers(ctx, c)
	return c.Member, all, err
}

// RemoveMember removes a member; its ID is never reused. If that member is the leader, it first
// transfers its leadership.
func (n *Node) RemoveMember(ctx context.Context, id uint64) ([]membership.Member, error) {
	return n.changeMembers(ctx, membership.Change{Op: membership.Remove, Member: membership.Member{ID: id}})
}

// UpdateMember changes a member's peer URLs.
func (n *Node) UpdateMember(ctx context.Context, id uint64, peerURLs []string) ([]membership.Member, error) {
	urls := slices.Sorted(slices.Values(peerURLs))
	return n.changeMembers(ctx, membership.Change{Op: membership.UpdatePeer, Member: membership.Member{ID: id, PeerURLs: urls}})
}

// PromoteMember promotes a learner that has caught up with the leader. Unlike etcd, it also
// requires the learner to be reachable.
func (n *Node) PromoteMember(ctx context.Context, id uint64) ([]membership.Member, error) {
	return n.changeMembers(ctx, membership.Change{Op: membership.Promote, Member: membership.Member{ID: id}})
}

// maxTransferRetries bounds how often a removal is retried because the member to remove is the
// leader and must first transfer its leadership.
const maxTransferRetries = 3

func (n *Node) changeMembers(ctx context.Context, c membership.Change) ([]membership.Member, error) {
	for retries := 0; ; retries++ {
		err := n.changeOnce(ctx, c)
		if err == nil && NeedsConfirmation(c) {
			err = n.confirm(ctx)
		}
		if err == nil {
			return n.Members(), nil
		}
		if c.Op == membership.Remove && c.Member.ID == n.Member.ID && errors.Is(n.Err(), ErrRemoved) {
			// This member was removing itself, and the removal succeeded. It got an error only
			// because the other members applied the removal and disconnected it before it learned
			// of the commit.
			return slices.DeleteFunc(slices.Clone(n.Members()), func(m membership.Member) bool { return m.ID == n.Member.ID }), nil
		}
		if !errors.Is(err, errTransferringLeader) {
			return nil, err
		}
		// The leader was transferring its leadership and proposed nothing, so a retry is safe.
		if retries == maxTransferRetries {
			return nil, ErrNoLeader
		}
		if err := n.awaitLeaderOtherThan(ctx, c.Member.ID); err != nil {
			return nil, err
		}
	}
}

// changeOnce proposes a membership change and waits for its result.
func (n *Node) changeOnce(ctx context.Context, c membership.Change) error {
	w := n.inbox.pool.Get().(*waiter)
	w.deadline = n.now() + n.cfg.RequestTimeout
	id, err := n.inbox.register(w)
	if err != nil {
		n.inbox.pool.Put(w)
		return err
	}
	user, _ := ctx.Value(requesterKey{}).(string)
	cc, err := machine.ConfChangeContext(machine.Command{ID: id, Member: n.Member.ID, User: user}, c)
	if err != nil {
		n.inbox.forget(id)
		return err
	}
	deadline := w.deadline // w may be reused before the closure runs
	n.inbox.post(event{call: func(s *Stepper) { s.ChangeMembers(id, deadline, cc.GetContext()) }})
	if err := n.wait(ctx, id, w); err != nil {
		return err
	}
	err = w.result.Err
	w.result = machine.Result{}
	n.inbox.pool.Put(w)
	return err
}

// confirm waits until a majority has durably recorded that an applied membership change is
// committed; see NeedsConfirmation. On a removed member, it returns immediately, because such a
// member cannot propose.
func (n *Node) confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, n.cfg.RequestTimeout, ErrTimeout)
	defer cancel()
	retry := time.NewTicker(n.cfg.Tick)
	defer retry.Stop()
	for !n.Removed() {
		if _, err := n.Propose(ctx, machine.Noop, nil, "", 0); err == nil || errors.Is(err, ErrStopped) {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-retry.C:
		}
	}
	return nil
}

// awaitLeaderOtherThan waits until a member other than id is the leader, or until raft's timeout
// for the leadership transfer has passed.
func (n *Node) awaitLeaderOtherThan(ctx context.Context, id uint64) error {
	return n.poll(ctx, 2*n.cfg.electionTimeout(), func() bool { l := n.Leader(); return l != 0 && l != id })
}

// poll waits until the given function returns true or the timeout has passed. It returns nil in
// both cases.
func (n *Node) poll(ctx context.Context, timeout time.Duration, done func() bool) error {
	end := time.After(timeout)
	ticker := time.NewTicker(max(n.cfg.Tick/10, time.Millisecond))
	defer ticker.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-n.done:
			return ErrStopped
		case <-end:
			return nil
		case <-ticker.C:
		}
	}
	return nil
}

// TransferLeader transfers leadership to another voter and waits for the transfer to finish.
func (n *Node) TransferLeader(ctx context.Context, to uint64) error {
	if n.Leader() != n.Member.ID {
		return ErrNotLeader
	}
	if m, ok := n.findMember(to); !ok || m.IsLearner {
		return fmt.Errorf("%w: %s", ErrBadTransferee, formatID(to))
	}
	n.inbox.post(event{call: func(s *Stepper) { s.TransferLeader(to) }})
	if err := n.poll(ctx, n.cfg.RequestTimeout, func() bool { return n.Leader() == to }); err != nil {
		return err
	}
	if n.Leader() != to {
		return ErrTransferTimeout
	}
	return nil
}

// Members returns the member list in this member's current view.
func (n *Node) Members() []membership.Member { return n.View().Members }

func (n *Node) findMember(id uint64) (membership.Member, bool) {
	for _, m := range n.Members() {
		if m.ID == id {
			return m, true
		}
	}
	return membership.Member{}, false
}

// maxLeaveTimeouts limits how long a removed member keeps running, measured in election timeouts.
// The member keeps running because, if only one other member is left, that member may still need
// its vote.
const maxLeaveTimeouts = 30

// leave stops this member after it has been removed from the cluster. It first waits, so that peers
// can learn the commit index and pending callers get their results.
func (n *Node) leave() {
	n.leaving.Do(func() {
		n.cfg.Logger.Warn("this member was removed from the cluster; stopping", "member-id", formatID(n.Member.ID))
		n.wg.Go(func() {
			t := time.NewTicker(n.cfg.electionTimeout())
			defer t.Stop()
			for range maxLeaveTimeouts {
				select {
				case <-t.C:
				case <-n.ctx.Done():
					return
				}
				if n.removalReported.Load() || !n.MayBeNeeded() {
					break
				}
			}
			n.stop(ErrRemoved)
		})
	})
}

// connectedSince returns when the stream to a peer was opened, on the node's clock.
func (n *Node) connectedSince(id uint64) (time.Duration, bool) {
	t := n.peers.ActiveSince(id)
	return t.Sub(n.origin), !t.IsZero()
}

// ReportRemoved stops this member because a peer has applied its removal.
func (p *peerHandler) ReportRemoved(by uint64) {
	p.cfg.Logger.Info("a peer reports that this member was removed", "peer", formatID(by))
	p.removalReported.Store(true)
	(*Node)(p).leave()
}
