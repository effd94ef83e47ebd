package v3rpc

import (
	"context"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Each case is an authorization bypass that etcd had to fix.
func TestKnownEtcdAuthBypassesAreRejected(t *testing.T) {
	a := newAuthFixture(t)
	a.grant(t.Context(), "b", "")
	mustCall(t, a.auth.RoleGrantPermission, t.Context(), &pb.AuthRoleGrantPermissionRequest{
		Name: "app", Perm: &authpb.Permission{PermType: authpb.Permission_WRITE, Key: []byte("written")},
	})
	a.enable()
	txn := func(op *pb.RequestOp) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := a.kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{op}})
			return err
		}
	}
	put := func(p *pb.PutRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: p}}
	}
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("z")}}}
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: []*pb.RequestOp{read}}}}
	leases, cluster, maintenance := pb.NewLeaseClient(a.conn), pb.NewClusterClient(a.conn), pb.NewMaintenanceClient(a.conn)
	for _, c := range []struct {
		name, user string
		call       func(context.Context) error
		want       codes.Code
	}{
		{"CVE-2026-33343: a read in a nested txn", "alice", txn(nested), codes.PermissionDenied},
		{
			"CVE-2026-44283: the previous value of what may only be written", "alice",
			txn(put(&pb.PutRequest{Key: []byte("written"), PrevKv: true})), codes.PermissionDenied,
		},
		{"CVE-2026-44283: a lease that holds another's key", "alice", txn(put(&pb.PutRequest{Key: []byte("a/1"), Lease: 1})), codes.PermissionDenied},
		{"what is hers", "alice", txn(put(&pb.PutRequest{Key: []byte("written"), Lease: 2})), codes.OK},
		{"CVE-2023-32082: the keys of a lease", "alice", func(ctx context.Context) error {
			_, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true})
			return err
		}, codes.PermissionDenied},
		{"CVE-2026-33413: the members", "", func(ctx context.Context) error {
			_, err := cluster.MemberList(ctx, &pb.MemberListRequest{})
			return err
		}, codes.InvalidArgument},
		{"CVE-2026-33413: an alarm", "", func(ctx context.Context) error {
			_, err := maintenance.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE})
			return err
		}, codes.InvalidArgument},
		{"CVE-2026-33413: a lease", "", func(ctx context.Context) error {
			_, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})
			return err
		}, codes.InvalidArgument},
		{"CVE-2026-33413: a compaction", "", func(ctx context.Context) error {
			_, err := a.kv.Compact(ctx, &pb.CompactionRequest{Revision: 1})
			return err
		}, codes.InvalidArgument},
		{"CVE-2026-73499: a watch from a key on, by who may read the key", "alice", func(ctx context.Context) error {
			w, err := pb.NewWatchClient(a.conn).Watch(ctx)
			if err != nil {
				return err
			}
			create := &pb.WatchCreateRequest{Key: []byte("b"), RangeEnd: []byte{0}}
			if err := w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
				return err
			}
			r, err := w.Recv()
			if err == nil && r.Canceled {
				err = status.Error(codes.PermissionDenied, r.CancelReason)
			}
			return err
		}, codes.PermissionDenied},
	} {
		if err := c.call(a.as(c.user)); status.Code(err) != c.want {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}
