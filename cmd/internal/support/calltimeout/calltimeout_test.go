package calltimeout

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

func TestOnlyAnswersRestartTheTimeout(t *testing.T) {
	const timeout, calls, latency = 5 * time.Second, 10, 2 * time.Second
	for _, c := range []struct {
		method string
		result error
		want   time.Duration
	}{
		{pb.KV_Txn_FullMethodName, nil, calls*latency + timeout},
		{pb.KV_Txn_FullMethodName, rpctypes.ErrGRPCPermissionDenied, calls*latency + timeout},
		{pb.KV_Txn_FullMethodName, rpctypes.ErrGRPCNoLeader, timeout},
		{pb.KV_Txn_FullMethodName, rpctypes.ErrGRPCRequestTooManyRequests, timeout},
		{pb.Maintenance_Status_FullMethodName, nil, timeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			outer, cancelOuter := Context(t.Context(), timeout)
			defer cancelOuter()
			inner, cancelInner := Context(outer, time.Hour)
			defer cancelInner()
			ctx, cancel := context.WithCancel(inner)
			defer cancel()

			answer := func(context.Context, string, any, any, *grpc.ClientConn, ...grpc.CallOption) error {
				select {
				case <-time.After(latency):
					return c.result
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			for range calls {
				_ = intercept(ctx, c.method, nil, nil, nil, answer)
			}

			<-ctx.Done()
			expired := errors.Is(ctx.Err(), context.DeadlineExceeded) &&
				errors.Is(context.Cause(ctx), context.DeadlineExceeded)
			if got := time.Since(began); got != c.want || !expired {
				t.Errorf("%s, %v: got %v after %v, want a timeout after %v", c.method, c.result, ctx.Err(), got, c.want)
			}
		})
	}
}

func TestCancellationKeepsItsCause(t *testing.T) {
	parent, interrupt := context.WithCancelCause(t.Context())
	ctx, cancel := Context(parent, time.Hour)
	defer cancel()
	done, signal := ctx.Done(), errors.New("interrupted")
	interrupt(signal)

	<-done
	if !errors.Is(ctx.Err(), context.Canceled) || !errors.Is(context.Cause(ctx), signal) {
		t.Errorf("got %v with the cause %v", ctx.Err(), context.Cause(ctx))
	}
}
