package rpc

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
	"github.com/musterhq/muster/sdk"
)

type lockServer struct {
	v3lockpb.UnimplementedLockServer
	client func(context.Context) (*sdk.Client, error)
	grants waitqueue.Grants
}

func (s *lockServer) Lock(ctx context.Context, r *v3lockpb.LockRequest) (*v3lockpb.LockResponse, error) {
	c, err := s.client(ctx)
	if err != nil {
		return nil, toGRPCError(err)
	}
	p, _, err := enter(ctx, c, &s.grants, r.GetName(), r.GetLease(), nil, false)
	if errors.Is(err, waitqueue.ErrGone) {
		return nil, status.Error(codes.Unknown, "mutex: session is expired")
	}
	if err != nil {
		return nil, toGRPCError(err)
	}
	return &v3lockpb.LockResponse{Header: header(p.Header), Key: []byte(p.Key)}, nil
}

func (s *lockServer) Unlock(ctx context.Context, r *v3lockpb.UnlockRequest) (*v3lockpb.UnlockResponse, error) {
	if len(r.GetKey()) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	c, err := s.client(ctx)
	if err != nil {
		return nil, toGRPCError(err)
	}
	ctx, cancel := ctxutil.Context(ctx, releaseTime)
	defer cancel()
	gone, err := c.Delete(ctx, string(r.GetKey()))
	if err != nil {
		return nil, toGRPCError(err)
	}
	return &v3lockpb.UnlockResponse{Header: header(gone.Header)}, nil
}
