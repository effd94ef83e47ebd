package v3rpc

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

// leaseServer implements etcd's Lease service. Unary methods use the generated code, and the
// keep-alive stream uses lightweight messages.
type leaseServer struct {
	pb.UnimplementedLeaseServer
	*member
	limits *limits
	nextID func() int64

	queries    atomic.Int64 // queries to the leader, in flight or waiting; see beginQuery
	queryTurns *fairshare.Gate
	checkTurns *fairshare.Gate // limits concurrent permission checks; see checkKeys
	gatherer   gatherer
	facts      factCache
}

func (l *leaseServer) register(s grpc.ServiceRegistrar) {
	desc := pb.Lease_ServiceDesc
	desc.Streams = slices.Clone(desc.Streams)
	for i := range desc.Streams {
		if desc.Streams[i].StreamName == "LeaseKeepAlive" {
			desc.Streams[i].Handler = func(_ any, ss grpc.ServerStream) error { return l.keepAlive(ss) }
		}
	}
	s.RegisterService(&desc, l)
}

// LeaseGrant grants a lease. If the client gave no ID, LeaseGrant chooses one before it proposes
// the command, because applying a command must be deterministic. If the TTL is too short to survive
// an election, the state machine raises it to the cluster's minimum.
func (l *leaseServer) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	if r.TTL > lease.MaxTTL {
		return nil, toStatus(lease.ErrTTLTooLarge)
	}
	users := l.node.View().Auth
	if a, err := users.Access(access.From(ctx).User, users.Revision); err == nil && a.IsAgent() {
		return l.grantToHost(ctx, a.Host(), r)
	}
	for r.ID == 0 {
		r.ID = l.nextID()
	}
	return executeInto(ctx, l.member, machine.LeaseGrant, r, new(pb.LeaseGrantResponse))
}

// grantToHost grants a lease to an enrolled agent. If the agent gave no ID, or one that only serves
// to draw on the reserve, it gets one of its own IDs. These are few enough to collide.
func (l *leaseServer) grantToHost(ctx context.Context, h *keyspace.Host, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	const maxAttempts = 8
	reserved := keyspace.ClassOfLease(r.ID) != keyspace.ClassNone
	choose := r.ID == 0 || reserved
	if err := h.CheckGrant(r.ID); err != nil && !choose {
		// The SDK tries an ID of its own first. Refusing it here saves a log entry for each lease.
		return nil, toStatus(fmt.Errorf("%w: %w", machine.ErrHostRule, err))
	}
	for attempt := 1; ; attempt++ {
		if choose {
			r.ID = h.LeaseID(uint64(l.nextID()), reserved)
		}
		resp, err := executeInto(ctx, l.member, machine.LeaseGrant, r, new(pb.LeaseGrantResponse))
		if !choose || attempt == maxAttempts || !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
			return resp, err
		}
	}
}

func (l *leaseServer) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	return executeInto(ctx, l.member, machine.LeaseRevoke, r, new(pb.LeaseRevokeResponse))
}

// LeaseTimeToLive returns TTL -1 and no error for an unknown lease, as etcd does. The keys are read
// from the local view after a read barrier.
func (l *leaseServer) LeaseTimeToLive(ctx context.Context, r *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	leave, err := l.beginQuery(ctx)
	if err != nil {
		return nil, toStatus(err)
	}
	left, granted, err := l.node.LeaseRemaining(ctx, r.ID)
	l.endQuery(leave)
	resp := &pb.LeaseTimeToLiveResponse{ID: r.ID, TTL: left, GrantedTTL: granted}
	switch {
	case isLeaseNotFound(err):
		resp.TTL, resp.GrantedTTL = -1, 0
	case err != nil:
		return nil, toStatus(err)
	case r.Keys:
		if err := l.node.ReadBarrier(ctx); err != nil {
			return nil, toStatus(err)
		}
		if l.node.View().Leases.KeysExceed(r.ID, budget.Small) {
			if err := takeListTurn(ctx, math.MaxInt64); err != nil {
				return nil, err
			}
		}
		view := l.node.View()
		p, err := permit(ctx, view)
		if err == nil {
			err = p.ReadLease(r.ID)
		}
		if err != nil {
			return nil, toStatus(err)
		}
		resp.Keys = view.Leases.Keys(r.ID)
	}
	resp.Header = l.header()
	return resp, nil
}

// LeaseLeases lists the leases that this member has applied, ordered by expiry as in etcd. The
// caller must be allowed to read the keys of all leases.
func (l *leaseServer) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	items := int64(l.node.View().Leases.Len())
	if l.node.View().Auth.Enabled {
		// With authentication, always treat the call as expensive, because permissions are checked
		// for every key of every lease.
		items = math.MaxInt64
	}
	if err := takeListTurn(ctx, items); err != nil {
		return nil, err
	}
	// Take the header first, so that the lease list is at least as new as the header.
	header := l.header()
	ids, err := l.node.LeasesByExpiry(ctx)
	if err != nil {
		return nil, toStatus(err)
	}
	p, err := permit(ctx, l.node.View())
	resp := &pb.LeaseLeasesResponse{Header: header, Leases: make([]*pb.LeaseStatus, len(ids))}
	for i, id := range ids {
		if err == nil {
			err = p.ReadLease(id)
		}
		resp.Leases[i] = &pb.LeaseStatus{ID: id}
	}
	if err != nil {
		return nil, toStatus(err)
	}
	return resp, nil
}

func isLeaseNotFound(err error) bool {
	return errors.Is(err, lease.ErrNotFound) || errors.Is(err, node.ErrLeaseNotFound)
}
