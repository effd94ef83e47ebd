package etcdproxy

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/testutil/must"
)

var progressRequest = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

// watch opens a watch on app/ through the proxy, and returns the reason if it is rejected.
func (r *rig) watch(ctx context.Context, start int64) (pb.Watch_WatchClient, string) {
	s := must.Get(r.through.Watch(ctx))
	s.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("app/"), RangeEnd: []byte("app0"), StartRevision: start}))
	return s, must.Get(s.Recv()).CancelReason
}

func (r *rig) wantEvents(s pb.Watch_WatchClient, from, to int64) {
	r.Helper()
	for from <= to {
		got, err := s.Recv()
		if len(got.GetEvents()) == 0 {
			r.Fatalf("want revision %d, got %v, %v", from, got, err)
		}
		for _, e := range got.Events {
			if e.Kv.ModRevision != from {
				r.Fatalf("want revision %d, got %d", from, e.Kv.ModRevision)
			}
			from++
		}
	}
}

func TestWatchesOfOneUserShareOneUpstreamWatch(t *testing.T) {
	r := newRig(t)
	r.enableUsers()
	first := r.put("app/k", "old")
	tokens := []context.Context{r.as("alice"), r.as("alice"), r.as("alice")}
	var streams []pb.Watch_WatchClient
	for i := range 1000 {
		start := []int64{0, first, first + 1, 0}[i%4]
		s, _ := r.watch(tokens[i%3], start)
		streams = append(streams, s)
		if start == first {
			r.wantEvents(s, first, first)
		}
		if i%100 == 0 {
			r.put("elsewhere", "")
		}
	}
	r.awaitMemberWatches(1)
	rev := r.put("app/k", "new")
	for _, s := range streams {
		r.wantEvents(s, rev, rev)
		s.Send(cancelRequest(0))
	}
	r.awaitMemberWatches(0)
}

func TestARevokedPermissionEndsOnlyThatUsersMergedWatches(t *testing.T) {
	r := newRig(t)
	early, _ := r.watch(r.ctx, 0)
	r.enableUsers()
	r.put("app/k", "for users")
	if got, err := early.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("an anonymous watch after users were enabled: %v, %v", got, err)
	}
	alice1, _ := r.watch(r.as("alice"), 0)
	alice2, _ := r.watch(r.as("alice"), 0)
	bob, _ := r.watch(r.as("bob"), 0)
	r.awaitMemberWatches(2)
	r.revoke("alice")
	for ctx, want := range map[context.Context]error{
		r.as("alice"): rpctypes.ErrGRPCPermissionDenied, r.as("eve"): rpctypes.ErrGRPCPermissionDenied, r.ctx: rpctypes.ErrGRPCUserEmpty,
	} {
		if _, refusal := r.watch(ctx, 0); refusal != want.Error() {
			t.Errorf("a new watch: got %q, want %q", refusal, want)
		}
	}
	rev := r.put("app/k", "secret")
	for _, s := range []pb.Watch_WatchClient{alice1, alice2} {
		if got := must.Get(s.Recv()); !got.Canceled || got.CancelReason != rpctypes.ErrGRPCPermissionDenied.Error() {
			t.Errorf("after the revocation: %v", got)
		}
	}
	r.wantEvents(bob, rev, rev)
}

func TestPasswordChangeEndsWatch(t *testing.T) {
	r := newRig(t)
	r.enableUsers()
	old, _ := r.watch(r.as("alice"), 0)
	must.Get(r.direct.UserChangePassword(r.root, &pb.AuthUserChangePasswordRequest{Name: "alice", Password: "new"}))
	fresh, _ := r.watch(must.Get(r.logIn(r.through, "alice", "new")), 0)
	rev := r.put("app/k", "secret")
	_, err := old.Recv()
	r.wantError("the old password's watch", err, errLogInAgain)
	r.wantEvents(fresh, rev, rev)
}

func TestStalledClientDelaysNoOthersAndMissesNoEvents(t *testing.T) {
	r := newRig(t)
	slow, _ := r.watch(r.ctx, 0)
	fast, _ := r.watch(r.ctx, 0)
	r.awaitMemberWatches(1)
	var rev int64
	for range 100 {
		rev = r.put("app/k", strings.Repeat("x", 50<<10))
		r.wantEvents(fast, rev, rev)
	}
	r.proxy.watches.mu.Lock()
	for _, feeds := range r.proxy.watches.feeds {
		if n := len(feeds[0].log); n*50<<10 > 2*backlog {
			t.Errorf("the feed keeps %d batches", n)
		}
	}
	r.proxy.watches.mu.Unlock()
	r.wantEvents(slow, rev-99, rev)
	r.awaitMemberWatches(1)
}

func TestWatchIDsErrorsAndCompactionMatchMember(t *testing.T) {
	r := newRig(t)
	r.put("k", "1")
	must.Get(r.direct.Compact(r.ctx, &pb.CompactionRequest{Revision: r.put("k", "2"), Physical: true}))
	direct, through, k := must.Get(r.direct.Watch(r.ctx)), must.Get(r.through.Watch(r.ctx)), []byte("k")
	for i, request := range []*pb.WatchRequest{
		createRequest(&pb.WatchCreateRequest{Key: k}),
		createRequest(&pb.WatchCreateRequest{Key: k, WatchId: 1}),
		createRequest(&pb.WatchCreateRequest{Key: k, WatchId: 1}),
		createRequest(&pb.WatchCreateRequest{Key: k, RangeEnd: k}),
		createRequest(&pb.WatchCreateRequest{Key: k, StartRevision: -1}),
		createRequest(&pb.WatchCreateRequest{Key: k, StartRevision: 1}),
		// An empty request. It serves to read the extra response that cancels the previous watch,
		// whose start revision is compacted.
		{},
		createRequest(&pb.WatchCreateRequest{Key: k, WatchId: 2}),
		cancelRequest(2), cancelRequest(0), createRequest(&pb.WatchCreateRequest{}), progressRequest,
	} {
		direct.Send(request)
		through.Send(request)
		if got, want := must.Get(through.Recv()), must.Get(direct.Recv()); !proto.Equal(got, want) {
			t.Fatalf("step %d: got %v, want %v", i, got, want)
		}
	}
}

func TestOnlyWatchesThatAskForPeriodicProgressGetIt(t *testing.T) {
	r := newRig(t)
	rev := r.put("other", "")
	// This watch starts at a future revision. A member sends no progress notifications to such a
	// watch.
	future, _ := r.watch(r.ctx, rev+1)
	s := must.Get(r.through.Watch(r.ctx))
	s.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("app/"), RangeEnd: []byte("app0"), ProgressNotify: true, WatchId: 7}))
	must.Get(s.Recv())
	quiet, _ := r.watch(r.ctx, 0)
	for range 2 {
		for got := must.Get(s.Recv()); got.WatchId != 7 || got.Header.Revision != rev; {
			got = must.Get(s.Recv())
		}
		rev = r.put("other", "")
	}
	rev = r.put("app/k", "")
	r.wantEvents(future, rev, rev)
	r.wantEvents(quiet, rev, rev)
	r.awaitMemberWatches(1)
}
