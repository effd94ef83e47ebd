package v3rpc

import (
	"context"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
)

// Node is the interface that the services need from the member. *node.Node implements it.
//
// View, Term, Leader, IsLearner and CatchUp are called at least once per request, and must each
// cost one atomic load. Propose, ReadBarrier and RenewLease must apply their own timeouts.
type Node interface {
	// Propose commits a command and returns the result of applying it. It does not retain body.
	Propose(ctx context.Context, kind machine.Kind, body []byte, user string, authRevision uint64) (machine.Result, error)
	// ReadBarrier returns once the view includes every write acknowledged before the call.
	ReadBarrier(ctx context.Context) error
	// CatchUp acts like ReadBarrier until the member has caught up for the first time since it
	// started. After that it returns immediately.
	CatchUp(ctx context.Context) error
	View() *machine.View
	Term() uint64
	Leader() uint64
	IsLearner() bool
	Status() node.Status
	// RenewLease renews a lease and returns its new TTL.
	RenewLease(ctx context.Context, id int64) (ttl int64, err error)
	// LeasesByExpiry lists all leases, ordered by expiry time.
	LeasesByExpiry(ctx context.Context) ([]int64, error)
	// LeaseRemaining queries the leader for a lease's remaining and granted TTL.
	LeaseRemaining(ctx context.Context, id int64) (remaining, granted int64, err error)

	// AddMember and the next three methods return the member list after the change.
	AddMember(ctx context.Context, peerURLs []string, learner bool) (added membership.Member, all []membership.Member, err error)
	RemoveMember(ctx context.Context, id uint64) ([]membership.Member, error)
	UpdateMember(ctx context.Context, id uint64, peerURLs []string) ([]membership.Member, error)
	PromoteMember(ctx context.Context, id uint64) ([]membership.Member, error)
	// TransferLeader returns once the target is the leader. It fails on a follower.
	TransferLeader(ctx context.Context, to uint64) error
}
