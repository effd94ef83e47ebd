package v3rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
)

type authChanges = []*pb.InternalRaftRequest

var (
	usersOn     = &pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}}
	usersOff    = &pb.InternalRaftRequest{AuthDisable: &pb.AuthDisableRequest{}}
	deleteBob   = &pb.InternalRaftRequest{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "bob"}}
	deleteAlice = &pb.InternalRaftRequest{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "alice"}}
	// addAlice adds a user without a password.
	addAlice    = &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "alice"}}
	newPassword = &pb.InternalRaftRequest{AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{Name: "alice", HashedPassword: "aGFzaA=="}}
	grantApp    = &pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "alice", Role: "app"}}
	revokeApp   = &pb.InternalRaftRequest{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "app"}}
)

func appMay(kind authpb.Permission_Type, key, end string) *pb.InternalRaftRequest {
	return &pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{
		Name: "app", Perm: &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)},
	}}
}

// apply applies changes as if root had made them through another member.
func (a *authFixture) apply(all ...*pb.InternalRaftRequest) {
	for _, r := range all {
		a.propose(machine.AuthChange, r)
	}
}

func (a *authFixture) write(key string) { a.propose(machine.Put, &pb.PutRequest{Key: []byte(key)}) }

func (a *authFixture) propose(kind machine.Kind, r proto.Message) {
	body, _ := proto.Marshal(r)
	if _, err := a.node.Propose(a.Context(), kind, body, "root", a.node.View().Auth.Revision); err != nil {
		a.Errorf("%v: %v", r, err)
	}
}

func (a *authFixture) expect(what string, got, want error) {
	a.Helper()
	if !errors.Is(got, want) {
		a.Errorf("%s: %v, want %v", what, got, want)
	}
}

// request returns the context of an authenticated HTTP request.
func (a *authFixture) request(user string) context.Context {
	return access.With(a.Context(), access.Caller{User: user, Revision: a.node.View().Auth.Revision})
}

// watch opens a watch on the key "a/1". The returned function writes that key, and returns nil if
// the event arrives.
func (a *authFixture) watch(ctx context.Context) func() error {
	w, err := pb.NewWatchClient(a.conn).Watch(ctx)
	if err != nil {
		a.Fatal(err)
	}
	_ = w.Send(watchOf("a/1"))
	if r, err := w.Recv(); err != nil || r.Canceled {
		a.Fatal(r, err)
	}
	return func() error {
		a.write("a/1")
		r, err := w.Recv()
		if denied := rpctypes.ErrGRPCPermissionDenied; r.GetCancelReason() == denied.Error() {
			return denied
		} else if err == nil && len(r.Events) != 1 {
			return fmt.Errorf("no event in %v", r)
		}
		return err
	}
}

func watchOf(key string) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}}
}

// keepAlive opens a keep-alive stream. The returned function renews a lease on it, and checks that
// a rejected request renews nothing.
func (a *authFixture) keepAlive(ctx context.Context) func(id int64) error {
	var renewed atomic.Bool
	a.node.renewing = func(int64) { renewed.Store(true) }
	s, err := pb.NewLeaseClient(a.conn).LeaseKeepAlive(ctx)
	if err != nil {
		a.Fatal(err)
	}
	return func(id int64) error {
		_ = s.Send(&pb.LeaseKeepAliveRequest{ID: id})
		_, err := s.Recv()
		if renewed.Swap(false) != (err == nil) {
			a.Errorf("lease %d: the response %v does not match whether the lease was renewed", id, err)
		}
		return err
	}
}

// inBubble runs a subtest with synctest's fake clock.
func inBubble(t *testing.T, name string, test func(*authFixture)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(newAuthFixture(t)) }) })
}

func TestOpenStreamsOutliveTheirTokenAndFollowEachChange(t *testing.T) {
	denied := rpctypes.ErrGRPCPermissionDenied
	overHTTP := map[error]error{denied: access.ErrForbidden, errReauthenticate: access.ErrUnauthenticated}
	for name, c := range map[string]struct {
		changes     authChanges
		read, write error
	}{
		"no change":               {},
		"another user is deleted": {authChanges{deleteBob}, nil, nil},
		"role revoked":            {authChanges{revokeApp}, denied, denied},
		"read only":               {authChanges{appMay(authpb.READ, "a/", "a0")}, nil, denied},
		"write only":              {authChanges{appMay(authpb.WRITE, "a/", "a0")}, denied, nil},
		"new password":            {authChanges{newPassword}, errReauthenticate, errReauthenticate},
		"deleted":                 {authChanges{deleteAlice}, errReauthenticate, errReauthenticate},
		"deleted and added":       {authChanges{deleteAlice, addAlice, grantApp}, errReauthenticate, errReauthenticate},
		"deleted, users off":      {authChanges{usersOff, deleteAlice}, nil, nil},
		"users off and on":        {authChanges{usersOff, usersOn}, nil, nil},
		"revoked while off":       {authChanges{usersOff, revokeApp, usersOn}, denied, denied},
	} {
		inBubble(t, name, func(a *authFixture) {
			a.enable()
			alice := a.as("alice")
			event, renew, stands := a.watch(alice), a.keepAlive(alice), a.server.StreamContext(a.request("alice"))
			// Make an unrelated auth change first, so that the change under test is not the first
			// that the streams see.
			for range 2 {
				a.expect("before", errors.Join(event(), renew(2), a.server.MayRead(stands, "a/")), nil)
				a.apply(appMay(authpb.READ, "b", ""))
			}
			<-time.After(authn.DefaultTTL + time.Second)
			a.apply(c.changes...)
			a.expect("watch", event(), c.read)
			a.expect("keep-alive", renew(2), c.write)
			for range 3 {
				a.expect("HTTP", a.server.MayRead(stands, "a/"), overHTTP[c.read])
				a.expect("HTTP again", a.server.MayRead(stands, "a/"), overHTTP[c.read])
				a.apply(appMay(authpb.READ, "b", ""))
			}
		})
	}
}

func TestEnablingAuthEndsAnonymousStreams(t *testing.T) {
	a := newAuthFixture(t)
	event, renew, stands := a.watch(t.Context()), a.keepAlive(t.Context()), a.server.StreamContext(t.Context())
	health := mustCall(t, healthpb.NewHealthClient(a.conn).Watch, t.Context(), &healthpb.HealthCheckRequest{})
	a.apply(deleteBob)
	a.expect("before", errors.Join(event(), renew(2), a.server.MayRead(stands, "a/"), health.RecvMsg(new(healthpb.HealthCheckResponse))), nil)
	a.enable() // does not change the auth revision
	a.expect("watch", event(), errReauthenticate)
	a.expect("keep-alive", renew(2), rpctypes.ErrGRPCUserEmpty)
	a.expect("HTTP", a.server.MayRead(stands, "a/"), access.ErrUnauthenticated)
	a.server.health.Shutdown()
	a.expect("health, which is public", health.RecvMsg(new(healthpb.HealthCheckResponse)), nil)
}

func TestEachRenewalIsCheckedAgainstTheCurrentKeysOfItsLease(t *testing.T) {
	for _, id := range []int64{1, 2} {
		a := newAuthFixture(t)
		a.enable()
		renew := a.keepAlive(a.as("alice"))
		a.expect("her lease", renew(2), nil)
		a.propose(machine.Put, &pb.PutRequest{Key: []byte("root's"), Lease: id})
		a.expect("a lease with another's key", renew(id), rpctypes.ErrGRPCPermissionDenied)
	}
}

func TestALongReplyStopsWhenItsCallerHasANewPassword(t *testing.T) {
	for change, want := range map[*pb.InternalRaftRequest]error{deleteBob: io.EOF, newPassword: errReauthenticate} {
		a := newAuthFixture(t)
		for i := range 8 {
			a.propose(machine.Put, &pb.PutRequest{Key: fmt.Append(nil, "a/", i), Value: make([]byte, streamedPart)})
		}
		a.enable()
		narrow, _ := serve(t, a.node, nil, grpc.WithInitialWindowSize(window))
		parts := mustCall(t, pb.NewKVClient(narrow).RangeStream, a.as("alice"), &pb.RangeRequest{
			Key: []byte("a/"), RangeEnd: []byte("a0"),
		})
		_, err := parts.Recv()
		for a.apply(change); err == nil; {
			_, err = parts.Recv()
		}
		a.expect(change.String(), err, want)
	}
}

func TestMayReadRequiresWholePrefix(t *testing.T) {
	a := newAuthFixture(t)
	a.apply(appMay(authpb.READ, "b", ""), usersOn)
	alice, part := a.request("alice"), access.With(t.Context(), access.Caller{Reads: "a/"})
	for prefix, want := range map[string]error{"a/": nil, "a/x": nil, "a": access.ErrForbidden, "b": access.ErrForbidden, "": access.ErrForbidden} {
		a.expect("alice reads "+prefix, a.server.MayRead(alice, prefix), want)
		a.expect("a part reads "+prefix, a.server.MayRead(part, prefix), want)
	}
	old := a.node.View()
	a.apply(deleteBob)
	a.expect("recognised before a change to another user", a.server.MayRead(alice, "a/"), nil)
	a.apply(newPassword)
	a.expect("recognised before a change", a.server.MayRead(alice, "a/"), access.ErrUnauthenticated)
	_, err := a.server.Permit(alice, old)
	a.expect("by the view before the change", err, nil)
}

func TestLongLivedContextTracksPermissions(t *testing.T) {
	for _, end := range []authChanges{{newPassword}, {deleteAlice}} {
		a := newAuthFixture(t)
		a.apply(deleteAlice, addAlice, grantApp, usersOn)
		ctx := a.server.LongLivedContext(a.server.ForCaller(a.request("alice")))
		kv := pb.NewKVClient(dialAs(t, a.server, access.Part{Name: "part", Reads: "a/"}))
		after := func(want error, changes ...*pb.InternalRaftRequest) {
			a.apply(changes...)
			_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("a/1")})
			a.expect(fmt.Sprint("a read after ", changes), err, want)
			_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("a/1")})
			a.expect(fmt.Sprint("a write after ", changes), err, want)
		}
		after(nil, deleteBob)
		after(rpctypes.ErrGRPCPermissionDenied, revokeApp)
		after(nil, grantApp)
		after(rpctypes.ErrGRPCUserEmpty, end...)
		// A call is internal if its context has no caller.
		mustCall(t, kv.Range, a.server.LongLivedContext(t.Context()), &pb.RangeRequest{Key: []byte("a/1")})
	}
}

// slowWatch is an unbuffered watch stream for alice. The server blocks until the test reads.
type slowWatch struct {
	grpc.ServerStream
	ctx       context.Context
	requests  chan *pb.WatchRequest
	responses chan *pb.WatchResponse
}

func (a *authFixture) slowWatch(view func() *machine.View) *slowWatch {
	w := &slowWatch{ctx: a.server.StreamContext(a.request("alice")), requests: make(chan *pb.WatchRequest), responses: make(chan *pb.WatchResponse)}
	go NewWatchServer(WatchConfig{Hub: a.node.hub, Term: a.node.Term, View: view}).Watch(w)
	return w
}

func (w *slowWatch) Context() context.Context { return w.ctx }

func (w *slowWatch) Recv() (*pb.WatchRequest, error) {
	select {
	case r := <-w.requests:
		return r, nil
	case <-w.ctx.Done():
		return nil, io.EOF
	}
}

func (w *slowWatch) SendMsg(m any) error {
	b, err := newCodec().Marshal(m)
	r := new(pb.WatchResponse)
	return errors.Join(err, proto.Unmarshal(b.Materialize(), r), w.Send(r))
}

func (w *slowWatch) Send(r *pb.WatchResponse) error {
	select {
	case w.responses <- r:
	case <-w.ctx.Done():
	}
	return w.ctx.Err()
}

// read returns all pending responses: +ID for a created watcher, -ID for a canceled one, and the
// key for an event.
func (w *slowWatch) read() string {
	var got []string
	for {
		select {
		case r := <-w.responses:
			if r.Canceled {
				got = append(got, fmt.Sprint("-", r.WatchId))
			} else if r.Created {
				got = append(got, fmt.Sprint("+", r.WatchId))
			}
			for _, e := range r.Events {
				got = append(got, string(e.Kv.Key))
			}
		case <-time.After(time.Second):
			return strings.Join(got, " ")
		}
	}
}

func (w *slowWatch) expect(a *authFixture, want string) {
	a.Helper()
	if got := w.read(); got != want {
		a.Errorf("the client reads %q, want %q", got, want)
	}
}

func TestARevocationDropsOnlyTheEventsOfRevokedWatchers(t *testing.T) {
	for name, c := range map[string]struct {
		queue func(*authFixture, *slowWatch)
		want  string
	}{
		"its event is next":       {func(a *authFixture, _ *slowWatch) { a.write("a/1") }, "b -0"},
		"another's event is next": {func(a *authFixture, _ *slowWatch) { a.write("b") }, "b b -0"},
		"a creation is next":      {func(_ *authFixture, w *slowWatch) { w.requests <- watchOf("a/2") }, "b +2 -0 -2"},
	} {
		inBubble(t, name, func(a *authFixture) {
			w := a.stalledWatch(a.node.View)
			c.queue(a, w)
			synctest.Wait()
			a.apply(appMay(authpb.WRITE, "a/", "a0"))
			a.write("a/1")
			w.expect(a, c.want)
			w.requests <- watchOf("a/1")
			w.expect(a, "--1") // "-" followed by -1, the ID of a rejected watcher
		})
	}
}

// stalledWatch returns a stream with watcher 0 on the key "a/1" and watcher 1 on the key "b". The
// stream is blocked sending an event for "b".
func (a *authFixture) stalledWatch(view func() *machine.View) *slowWatch {
	a.apply(appMay(authpb.READ, "b", ""), usersOn)
	w := a.slowWatch(view)
	w.requests <- watchOf("a/1")
	w.requests <- watchOf("b")
	w.expect(a, "+0 +1")
	a.write("b")
	<-time.After(time.Second)
	return w
}
