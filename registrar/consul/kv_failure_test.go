package consul

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// faultyMember forwards transactions to the real member, but injects faults into reads.
type faultyMember struct {
	pb.UnimplementedKVServer
	member pb.KVClient
	// frozen is the response to the first serializable read, and is returned for all later ones.
	frozen    atomic.Pointer[pb.TxnResponse]
	failReads atomic.Bool
	// beforeWrite, if set, is cleared and called before the next transaction that writes.
	beforeWrite atomic.Pointer[func()]
}

func hasWrites(req *pb.TxnRequest) bool {
	return slices.ContainsFunc(req.GetSuccess(), func(op *pb.RequestOp) bool {
		return op.GetRequestPut() != nil || op.GetRequestDeleteRange() != nil || hasWrites(op.GetRequestTxn())
	})
}

func (m *faultyMember) Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	var read *pb.RangeRequest
	if hasWrites(req) {
		if f := m.beforeWrite.Swap(nil); f != nil {
			(*f)()
		}
	} else if len(req.GetSuccess()) > 0 {
		read = req.GetSuccess()[0].GetRequestRange()
	}
	if read != nil && m.failReads.Load() {
		return nil, status.Error(codes.Internal, "the read failed")
	}
	res, err := m.member.Txn(ctx, req)
	if err == nil && read.GetSerializable() {
		m.frozen.CompareAndSwap(nil, res)
		return m.frozen.Load(), nil
	}
	return res, err
}

// useFaultyMember sends the API's key requests through a faultyMember.
func (r *rig) useFaultyMember() *faultyMember {
	m, server, listener := &faultyMember{member: pb.NewKVClient(r.direct.Conn())}, grpc.NewServer(), bufconn.Listen(1<<16)
	pb.RegisterKVServer(server, m)
	go func() { _ = server.Serve(listener) }()
	r.Cleanup(server.Stop)
	client := must.Get(sdk.Open(r.Context(), sdk.Config{
		Endpoints: []string{memberAddress},
		Dial:      func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) },
	}))
	r.Cleanup(func() { client.Close() })
	r.api.Load().cfg.Client = client
	return m
}

func TestAStaleBlockingReadNeverGoesBackToALaggingMember(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.useFaultyMember()
		r.do("PUT kv/a old").is(200)
		r.do("GET kv/a?raw&stale").is(200, "=old")
		r.do("PUT kv/a seen").is(200)
		seen := r.do("GET kv/a?raw").is(200, "=seen")
		r.do("PUT kv/a new").is(200)
		r.do("GET kv/a?raw&stale&index="+seen.index()).is(200, "=new").after(seen)
		r.do("GET kv/a?raw&stale").is(200, "=old") // without an index, lag is allowed
	})
}

func TestAConditionalDeleteIsNoSuccessIfTheKeyCannotBeRead(t *testing.T) {
	inBubble(t, func(r *rig) {
		m := r.useFaultyMember()
		r.do("PUT kv/a 1").is(200)
		outdated := r.do("GET kv/a").index()
		r.do("PUT kv/a 2").is(200)
		m.failReads.Store(true)
		r.do("DELETE kv/a?cas="+outdated).is(200, "=false")
		m.failReads.Store(false)
		r.do("GET kv/a?raw").is(200, "=2")
	})
}
