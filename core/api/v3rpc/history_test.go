package v3rpc

import (
	"context"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/identity/historyid"
)

var (
	thisHistory  = historyid.ID{Lineage: 1, History: 2}
	otherHistory = historyid.ID{Lineage: 1, History: 3}
)

func beginHistory(t *testing.T, n *fakeNode) {
	if _, err := n.Propose(t.Context(), machine.BeginHistory, machine.EncodeBeginHistory(thisHistory), "", 0); err != nil {
		t.Error(err)
	}
}

func expecting(ctx context.Context, value string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, historyid.Key, value)
}

func wantHistory(t *testing.T, where string, md metadata.MD, want ...string) {
	t.Helper()
	if got := md.Get(historyid.Key); !slices.Equal(got, want) {
		t.Errorf("%s has history %q, want %q", where, got, want)
	}
}

func TestCallsRequireMatchingHistoryID(t *testing.T) {
	n := newFakeNode(t, machine.Config{})
	conn, _ := serve(t, n, nil)
	beginHistory(t, n)
	own := thisHistory.String()
	for value, want := range map[string]codes.Code{
		historyid.Query: codes.OK, own: codes.OK, otherHistory.String(): codes.FailedPrecondition, "nonsense": codes.InvalidArgument,
	} {
		ctx, before := expecting(t.Context(), value), n.View().Index
		var header, trailer metadata.MD
		_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k")}, grpc.Header(&header), grpc.Trailer(&trailer))
		_, grantErr := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 5})
		if executed := n.View().Index > before; status.Code(err) != want || status.Code(grantErr) != want || executed != (want == codes.OK) {
			t.Errorf("%s: Put: %v; LeaseGrant: %v; executed: %t; want %v", value, err, grantErr, executed, want)
		}
		wantHistory(t, "the header", header, own)

		stream, err := pb.NewWatchClient(conn).Watch(ctx)
		if err != nil {
			t.Fatal(err)
		}
		header, _ = stream.Header() // the header arrives before any message
		wantHistory(t, "the stream's header", header, own)
		if want == codes.FailedPrecondition {
			if _, err := stream.Recv(); status.Code(err) != want {
				t.Errorf("Watch: %v, want %v", err, want)
			}
			wantHistory(t, "the trailer", trailer, own)
			wantHistory(t, "the stream's trailer", stream.Trailer(), own)
		}
	}
	var header metadata.MD
	if _, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k")}, grpc.Header(&header)); err != nil {
		t.Fatal(err)
	}
	wantHistory(t, "the header of a call without the key", header)
}

func TestTheHistoryIsReportedAndCheckedBeforeAuthentication(t *testing.T) {
	a := newAuthFixture(t)
	beginHistory(t, a.node)
	a.enable()
	ctx := byToken(t.Context(), "stale")
	var header metadata.MD
	_, err := pb.NewMaintenanceClient(a.conn).Status(expecting(ctx, historyid.Query), &pb.StatusRequest{}, grpc.Header(&header))
	if status.Code(err) != codes.Unauthenticated {
		t.Errorf("Status: %v, want Unauthenticated", err)
	}
	wantHistory(t, "the header", header, thisHistory.String())
	_, err = a.kv.Range(expecting(ctx, otherHistory.String()), &pb.RangeRequest{Key: []byte("z")})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("Range: %v, want FailedPrecondition", err)
	}
}

func TestStartingMemberLearnsHistoryIDBeforeServing(t *testing.T) {
	n := newFakeNode(t, machine.Config{})
	conn, _ := serve(t, n, nil)
	ctx, kv, put := expecting(t.Context(), otherHistory.String()), pb.NewKVClient(conn), &pb.PutRequest{Key: []byte("k")}
	mustCall(t, kv.Put, ctx, put) // a cluster without a history ID accepts any expected ID

	n.lagging.Store(true)
	n.leader.Store(0)
	n.refuse.Store(&node.ErrTimeout)
	mustCall(t, pb.NewMaintenanceClient(conn).Status, ctx, &pb.StatusRequest{})
	_, err := kv.Put(ctx, put)
	sameStatus(t, err, rpctypes.ErrGRPCNoLeader)

	n.leader.Store(fakeID)
	n.refuse.Store(nil)
	begin := func() { beginHistory(t, n) }
	n.late.Store(&begin)
	if _, err := kv.Put(ctx, put); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("Put: %v, want FailedPrecondition", err)
	}
}
