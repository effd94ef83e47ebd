package etcdproxy

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestKeepAlivesShareAStreamWithinOneUserAndFailAlone(t *testing.T) {
	r := newRig(t)
	r.enableUsers()
	const roots, unknown = 3, 4
	for id := range int64(roots) {
		must.Get(r.direct.LeaseGrant(r.root, &pb.LeaseGrantRequest{ID: id + 1, TTL: 601 + id}))
	}
	must.Get(r.direct.Put(r.root, &pb.PutRequest{Key: []byte("root's"), Lease: roots}))
	open := func(ctx context.Context) pb.Lease_LeaseKeepAliveClient {
		return must.Get(r.through.LeaseKeepAlive(ctx))
	}
	renew := func(s pb.Lease_LeaseKeepAliveClient, id int64) error {
		s.Send(&pb.LeaseKeepAliveRequest{ID: id})
		_, err := s.Recv()
		return err
	}
	var streams []pb.Lease_LeaseKeepAliveClient
	for i := range 10 {
		streams = append(streams, open(r.as([]string{"alice", "bob"}[i%2])))
	}
	renewAll := func(meanwhile func()) {
		t.Helper()
		ids, ttls := []int64{1, 2, unknown}, []int64{601, 602, 0}
		for i, s := range streams {
			for j := range 30 {
				s.Send(&pb.LeaseKeepAliveRequest{ID: ids[(i+j)%3]})
			}
		}
		meanwhile()
		for i, s := range streams {
			for j := range 30 {
				if got, err := s.Recv(); err != nil || got.ID != ids[(i+j)%3] || got.TTL != ttls[(i+j)%3] {
					t.Fatalf("stream %d, renewal %d: %v, %v", i, j, got, err)
				}
			}
		}
	}
	culprit := open(r.as("alice"))
	r.wantError("a permitted renewal", renew(culprit, 1), nil)
	renewAll(func() { r.wantError("root's lease", renew(culprit, roots), rpctypes.ErrGRPCPermissionDenied) })
	renewAll(r.dropLink)
	renewAll(func() {})
	r.await("each user has one stream", func() bool { return r.proxy.renewals.open.Load() == 2 })

	r.wantError("no token", renew(open(r.ctx), 1), rpctypes.ErrGRPCUserEmpty)
	must.Get(r.direct.UserDelete(r.root, &pb.AuthUserDeleteRequest{Name: "alice"}))
	r.wantError("a deleted user", renew(streams[0], 1), errLogInAgain)
	r.wantError("another user", renew(streams[1], 1), nil)
	for _, s := range streams {
		s.CloseSend()
	}
	r.await("no stream is left", func() bool { return r.proxy.renewals.open.Load() == 0 })
}
