package rpc

import (
	"bytes"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
	"github.com/musterhq/muster/sdk"
)

// defaultTTL is the TTL of the lease that is granted for a call that names no lease, as in etcd.
const defaultTTL = 60 * time.Second

// releaseTime is how long the server keeps trying to release a key after the client has
// disconnected.
const releaseTime = 5 * time.Second

// Register adds the lock and election services to r. The services obtain their SDK client by
// calling the function client for each request, so the SDK client need not exist when the server
// starts.
func Register(r grpc.ServiceRegistrar, client func(context.Context) (*sdk.Client, error)) {
	v3lockpb.RegisterLockServer(r, &lockServer{client: client})
	v3electionpb.RegisterElectionServer(r, &electionServer{client: client})
}

// enter waits until a remote caller's key is first in its queue, and keeps the caller's lease alive
// meanwhile. If lease is zero, it grants a new lease. A failed call leaves neither a key nor a new
// lease.
func enter(
	ctx context.Context, c *sdk.Client, grants *waitqueue.Grants, name []byte, lease int64, value []byte, campaign bool,
) (*waitqueue.Waiter, int64, error) {
	prefix, lane := waitqueue.Locate(string(name))
	for {
		opt := sdk.WithSessionLease(lease)
		if lease == 0 {
			opt = sdk.WithTTL(defaultTTL)
		}
		s, err := outcome.NewSession(ctx, c, opt)
		if err != nil {
			return nil, 0, err
		}
		p, err := waitqueue.Enter(ctx, waitqueue.Config{
			Session: s, Prefix: prefix, Lane: lane, Value: value,
			Shared: true, Borrowed: lease != 0, Strict: true, Grants: grants,
			// No other call knows a new lease, so the key can wait on a short lease instead.
			Private: lease == 0, Remote: lease == 0,
		})
		// If an earlier call created the key with another value, update the value.
		if err == nil && campaign && !bytes.Equal(p.Value, value) {
			err = p.Update(ctx, value)
		}
		if err != nil && lease == 0 {
			closing, cancel := context.WithTimeout(ctx, releaseTime)
			_ = s.Close(closing) // on failure, the revocation continues in the background
			cancel()
		} else {
			s.Orphan()
		}
		if lease != 0 || !errors.Is(err, sdk.ErrSessionLost) {
			return p, s.Lease(), err
		}
	}
}

// toGRPCError converts a recipe's error to the status that etcd would return.
func toGRPCError(err error) error {
	var known *sdk.Error
	switch {
	case err == nil:
		return nil
	case errors.Is(err, sdk.ErrClosed):
		return rpctypes.ErrGRPCStopped
	case errors.Is(err, sdk.ErrSessionLost), errors.Is(err, sdk.ErrLeaseNotFound):
		return rpctypes.ErrGRPCLeaseNotFound
	case errors.Is(err, waitqueue.ErrUnrelated):
		return status.Error(codes.FailedPrecondition, err.Error())
	case errors.As(err, &known):
		return known.GRPCStatus().Err()
	}
	return status.FromContextError(err).Err()
}

func header(h sdk.Header) *etcdserverpb.ResponseHeader {
	return &etcdserverpb.ResponseHeader{ClusterId: h.ClusterID, MemberId: h.MemberID, Revision: h.Revision, RaftTerm: h.RaftTerm}
}

func keyValue(kv sdk.KV) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: []byte(kv.Key), Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
		Lease: kv.Lease,
	}
}
