package sdk

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/pulse"
)

// A keptStream carries an agent's audited renewals. Opening a stream for each would be most of what
// an idle host costs the members. It is kept only while its member is the preferred one, so the
// renewals go where new streams would.
type keptStream struct {
	*stream
	lease  int64
	named  []string
	cancel context.CancelCauseFunc
	unused *time.Timer // ends the stream if its lease is no longer renewed
}

// renewOnKeptStream sends a renewal on the stream of the last one, or else on a new stream.
func (f *failover) renewOnKeptStream(ctx context.Context, id int64) (*pb.LeaseKeepAliveResponse, error) {
	named, _ := pulse.Audited(ctx)
	request, resp := &pb.LeaseKeepAliveRequest{ID: id}, new(pb.LeaseKeepAliveResponse)
	k := f.kept.Swap(nil)
	// SendMsg fails if the stream has ended. The reason is old, and says nothing about the member now.
	if k != nil && (!k.unused.Stop() || k.lease != id || !slices.Equal(k.named, named) || !f.prefers(k.m) || k.SendMsg(request) != nil) {
		k.cancel(nil)
		k = nil
	}
	lasting := context.WithoutCancel(ctx)
	if k == nil {
		k = &keptStream{lease: id, named: named}
		lasting, k.cancel = context.WithCancelCause(lasting)
	}
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			k.cancel(errSilent) // demotes the member
		}
		k.cancel(nil)
	})
	var err error
	if k.stream == nil {
		err = k.open(lasting, f, request)
	}
	if err == nil {
		err = k.receive(ctx, resp)
	}
	if !stop() && err != nil {
		err = newError(ctx, pb.Lease_LeaseKeepAlive_FullMethodName, k.memberName(), status.FromContextError(ctx.Err()).Err())
	}
	if err != nil || !pulse.ReceiveAudit(ctx, resp) {
		k.cancel(nil)
		return resp, err
	}
	k.unused = time.AfterFunc(time.Duration(resp.GetTTL())*time.Second, func() { k.cancel(nil) })
	f.kept.Store(k) // the stream of a concurrent renewal ends by its timer
	return resp, nil
}

func (k *keptStream) open(ctx context.Context, f *failover, first *pb.LeaseKeepAliveRequest) error {
	opened, err := f.NewStream(pulse.AskAudit(ctx), &pb.Lease_ServiceDesc.Streams[0], pb.Lease_LeaseKeepAlive_FullMethodName)
	if err == nil {
		k.stream, _ = opened.(*stream)
		_ = k.SendMsg(first) // if this fails, RecvMsg returns the cause
	}
	return err
}

// receive waits for the answer to a renewal, or until the client leaves the member.
func (k *keptStream) receive(ctx context.Context, resp *pb.LeaseKeepAliveResponse) error {
	monitored, finish := k.f.monitorCall(ctx, k.m)
	stop := context.AfterFunc(monitored, func() {
		if ctx.Err() == nil {
			k.cancel(nil)
		}
	})
	err := k.RecvMsg(resp)
	stop()
	if err = finish(err); errors.Is(err, errFrozen) || errors.Is(err, errMoved) {
		return newError(ctx, k.method, k.m.name, err)
	}
	return err
}

func (k *keptStream) memberName() string {
	if k.stream == nil {
		return ""
	}
	return k.m.name
}

// prefers reports whether pick would return m without waiting.
func (f *failover) prefers(m *member) bool {
	chosen, _, _ := f.choose(0)
	return chosen == m
}
