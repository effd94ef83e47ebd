package rpc

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/sdk"
)

// These errors have etcd's messages and codes.
var (
	errNoKey     = status.Error(codes.Unknown, `"leader" field must be provided`)
	errNotLeader = status.Error(codes.Unknown, "election: not leader")
	errNoLeader  = status.Error(codes.Unknown, "election: no leader")
)

type electionServer struct {
	v3electionpb.UnimplementedElectionServer
	client func(context.Context) (*sdk.Client, error)
	grants waitqueue.Grants
}

func (s *electionServer) Campaign(ctx context.Context, r *v3electionpb.CampaignRequest) (*v3electionpb.CampaignResponse, error) {
	c, err := s.client(ctx)
	if err != nil {
		return nil, toGRPCError(err)
	}
	p, lease, err := enter(ctx, c, &s.grants, r.GetName(), r.GetLease(), r.GetValue(), true)
	if errors.Is(err, waitqueue.ErrGone) {
		return nil, status.Error(codes.Unknown, "election: session expired")
	}
	if err != nil {
		return nil, toGRPCError(err)
	}
	return &v3electionpb.CampaignResponse{Header: header(p.Header), Leader: &v3electionpb.LeaderKey{
		Name: r.GetName(), Key: []byte(p.Key), Rev: p.Rev, Lease: lease,
	}}, nil
}

func (s *electionServer) Proclaim(ctx context.Context, r *v3electionpb.ProclaimRequest) (*v3electionpb.ProclaimResponse, error) {
	done, err := s.asLeader(ctx, r.GetLeader(), func(key string) sdk.Op {
		return sdk.OpPut(key, r.GetValue(), sdk.WithIgnoreLease())
	})
	if err == nil && !done.Succeeded {
		err = errNotLeader
	}
	if err != nil {
		return nil, err
	}
	return &v3electionpb.ProclaimResponse{Header: header(done.Header)}, nil
}

func (s *electionServer) Resign(ctx context.Context, r *v3electionpb.ResignRequest) (*v3electionpb.ResignResponse, error) {
	ctx, cancel := ctxutil.Context(ctx, releaseTime)
	defer cancel()
	done, err := s.asLeader(ctx, r.GetLeader(), func(key string) sdk.Op { return sdk.OpDelete(key) })
	if err != nil {
		return nil, err
	}
	return &v3electionpb.ResignResponse{Header: header(done.Header)}, nil
}

// asLeader applies an operation to a leader's key if that key still exists.
func (s *electionServer) asLeader(ctx context.Context, l *v3electionpb.LeaderKey, do func(key string) sdk.Op) (sdk.TxnResult, error) {
	if l == nil {
		return sdk.TxnResult{}, errNoKey
	}
	c, err := s.client(ctx)
	if err != nil {
		return sdk.TxnResult{}, toGRPCError(err)
	}
	key := string(l.GetKey())
	r, err := c.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(key, "=", l.GetRev())}, Then: []sdk.Op{do(key)}})
	return r, toGRPCError(err)
}

func (s *electionServer) Leader(ctx context.Context, r *v3electionpb.LeaderRequest) (*v3electionpb.LeaderResponse, error) {
	c, err := s.client(ctx)
	if err != nil {
		return nil, toGRPCError(err)
	}
	l, ok, err := election.NewObserver(c, string(r.GetName())).Leader(ctx)
	if err != nil {
		return nil, toGRPCError(err)
	}
	if ok {
		l.Value = nil // free the memory; describe() reads the value again
		return describe(ctx, c, l)
	}
	return nil, errNoLeader
}

func (s *electionServer) Observe(r *v3electionpb.LeaderRequest, to grpc.ServerStreamingServer[v3electionpb.LeaderResponse]) error {
	ctx := to.Context()
	c, err := s.client(ctx)
	if err != nil {
		return toGRPCError(err)
	}
	for e, err := range election.NewObserver(c, string(r.GetName())).Observe(ctx) {
		if err != nil {
			return toGRPCError(err)
		}
		if e.Leader == nil {
			continue // like etcd, send nothing when there is no leader
		}
		// Free the value's memory. The call to describe reads it again, within the memory budget.
		e.Leader.Value = nil
		l, err := describe(ctx, c, *e.Leader)
		if errors.Is(err, errNoLeader) {
			continue
		}
		if err == nil {
			err = to.Send(l)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// describe reads the leader's key at the revision at which it was observed.
func describe(ctx context.Context, c *sdk.Client, l election.Leader) (*v3electionpb.LeaderResponse, error) {
	r, err := c.Get(ctx, l.Key, sdk.WithRev(l.Revision))
	if errors.Is(err, sdk.ErrCompacted) {
		r, err = c.Get(ctx, l.Key)
	}
	if err != nil {
		return nil, toGRPCError(err)
	}
	kv, ok := r.First()
	if !ok {
		return nil, errNoLeader
	}
	kv.Lease = waitqueue.SessionLease(kv)
	return &v3electionpb.LeaderResponse{Header: header(r.Header), Kv: keyValue(kv)}, nil
}
