package v3rpc

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/logbudget"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// authFixture is a server with the users root, alice (who may read and write a/…) and bob (who has
// no permissions). Lease 1 has a key written by root, and lease 2 one written by alice.
type authFixture struct {
	*testing.T
	conn *grpc.ClientConn
	auth pb.AuthClient
	kv   pb.KVClient

	node   *fakeNode
	server *Server
}

func newAuthFixture(t *testing.T) *authFixture {
	t.Helper()
	n := newFakeNode(t, machine.Config{})
	conn, s := serve(t, n, nil)
	a := &authFixture{t, conn, pb.NewAuthClient(conn), pb.NewKVClient(conn), n, s}
	leases := pb.NewLeaseClient(conn)
	ctx := t.Context()
	for _, name := range []string{"root", "alice", "bob"} {
		mustCall(t, a.auth.UserAdd, ctx, &pb.AuthUserAddRequest{Name: name, Password: name + "'s"})
	}
	mustCall(t, a.auth.UserGrantRole, ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	mustCall(t, a.auth.RoleAdd, ctx, &pb.AuthRoleAddRequest{Name: "app"})
	a.grant(ctx, "a/", "a0")
	mustCall(t, a.auth.UserGrantRole, ctx, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "app"})
	for id, key := range map[int64]string{1: "z", 2: "a/leased"} {
		mustCall(t, leases.LeaseGrant, ctx, &pb.LeaseGrantRequest{ID: id, TTL: 600})
		mustCall(t, a.kv.Put, ctx, &pb.PutRequest{Key: []byte(key), Value: []byte("v"), Lease: id})
	}
	return a
}

func (a *authFixture) grant(ctx context.Context, from, to string) {
	a.Helper()
	mustCall(a.T, a.auth.RoleGrantPermission, ctx, &pb.AuthRoleGrantPermissionRequest{
		Name: "app", Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(from), RangeEnd: []byte(to)},
	})
}

func (a *authFixture) enable() {
	a.Helper()
	mustCall(a.T, a.auth.AuthEnable, a.Context(), &pb.AuthEnableRequest{})
}

// as logs in as the named user and returns a context with the token.
func (a *authFixture) as(name string) context.Context {
	a.Helper()
	if name == "" {
		return a.Context()
	}
	r := mustCall(a.T, a.auth.Authenticate, a.Context(), &pb.AuthenticateRequest{Name: name, Password: name + "'s"})
	return byToken(a.Context(), r.Token)
}

func mustCall[Req, Resp any](
	t *testing.T, method func(context.Context, Req, ...grpc.CallOption) (Resp, error), ctx context.Context, r Req,
) Resp {
	t.Helper()
	resp, err := method(ctx, r)
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

// accessRows gives each call's expected outcome for an anonymous caller, bob, alice and root: "-"
// is "user name is empty", "x" is "permission denied", and "o" is success.
func accessRows() map[string]struct {
	want string
	req  proto.Message
} {
	z, a := []byte("z"), []byte("a/1")
	put := func(k []byte) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: k}}}
	}
	type rows = map[string]struct {
		want string
		req  proto.Message
	}
	return rows{
		"KV/Range":       {"-xoo", &pb.RangeRequest{Key: a}},
		"KV/RangeStream": {"-xoo", &pb.RangeRequest{Key: a}},
		"KV/Put":         {"-xoo", &pb.PutRequest{Key: a}},
		"KV/DeleteRange": {"-xoo", &pb.DeleteRangeRequest{Key: a}},
		"KV/Txn":         {"-xoo", &pb.TxnRequest{Success: []*pb.RequestOp{put(a)}}},
		"KV/Compact":     {"-xxo", &pb.CompactionRequest{Revision: 1}},

		"Watch/Watch": {"-xoo", &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: a}}}},

		"Lease/LeaseGrant":      {"-ooo", &pb.LeaseGrantRequest{TTL: 60}},
		"Lease/LeaseRevoke":     {"-xxo", &pb.LeaseRevokeRequest{ID: 1}},
		"Lease/LeaseKeepAlive":  {"-xoo", &pb.LeaseKeepAliveRequest{ID: 2}},
		"Lease/LeaseTimeToLive": {"-xoo", &pb.LeaseTimeToLiveRequest{ID: 2, Keys: true}},
		"Lease/LeaseLeases":     {"-xxo", &pb.LeaseLeasesRequest{}},

		"Cluster/MemberAdd":     {"-xxo", &pb.MemberAddRequest{PeerURLs: []string{"http://b:1"}, IsLearner: true}},
		"Cluster/MemberRemove":  {"-xxo", &pb.MemberRemoveRequest{ID: 5}},
		"Cluster/MemberUpdate":  {"-xxo", &pb.MemberUpdateRequest{ID: 5, PeerURLs: []string{"http://b:1"}}},
		"Cluster/MemberList":    {"-ooo", &pb.MemberListRequest{}},
		"Cluster/MemberPromote": {"-xxo", &pb.MemberPromoteRequest{ID: 5}},

		"Maintenance/Alarm":      {"-xxo", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE}},
		"Maintenance/Status":     {"-ooo", &pb.StatusRequest{}},
		"Maintenance/Defragment": {"-xxo", &pb.DefragmentRequest{}},
		"Maintenance/Hash":       {"-xxo", &pb.HashRequest{}},
		"Maintenance/HashKV":     {"-xxo", &pb.HashKVRequest{}},
		"Maintenance/Snapshot":   {"-xxo", &pb.SnapshotRequest{}},
		"Maintenance/MoveLeader": {"-xxo", &pb.MoveLeaderRequest{TargetID: fakeID}},
		"Maintenance/Downgrade":  {"-xxo", &pb.DowngradeRequest{}},

		"Auth/AuthEnable": {"-xxo", &pb.AuthEnableRequest{}},
		// The test makes this call as root separately at the end, because it disables
		// authentication.
		"Auth/AuthDisable":          {"-xx ", &pb.AuthDisableRequest{}},
		"Auth/AuthStatus":           {"oooo", &pb.AuthStatusRequest{}},
		"Auth/Authenticate":         {"oooo", &pb.AuthenticateRequest{Name: "alice", Password: "alice's"}},
		"Auth/UserAdd":              {"-xxo", &pb.AuthUserAddRequest{Name: "eve"}},
		"Auth/UserGet":              {"-xoo", &pb.AuthUserGetRequest{Name: "alice"}},
		"Auth/UserList":             {"-xxo", &pb.AuthUserListRequest{}},
		"Auth/UserDelete":           {"-xxo", &pb.AuthUserDeleteRequest{Name: "eve"}},
		"Auth/UserChangePassword":   {"-xxo", &pb.AuthUserChangePasswordRequest{Name: "eve"}},
		"Auth/UserGrantRole":        {"-xxo", &pb.AuthUserGrantRoleRequest{User: "bob", Role: "none"}},
		"Auth/UserRevokeRole":       {"-xxo", &pb.AuthUserRevokeRoleRequest{Name: "bob", Role: "none"}},
		"Auth/RoleAdd":              {"-xxo", &pb.AuthRoleAddRequest{Name: "other"}},
		"Auth/RoleGet":              {"-xoo", &pb.AuthRoleGetRequest{Role: "app"}},
		"Auth/RoleList":             {"-xxo", &pb.AuthRoleListRequest{}},
		"Auth/RoleDelete":           {"-xxo", &pb.AuthRoleDeleteRequest{Role: "none"}},
		"Auth/RoleGrantPermission":  {"-xxo", &pb.AuthRoleGrantPermissionRequest{Name: "none", Perm: &authpb.Permission{Key: z}}},
		"Auth/RoleRevokePermission": {"-xxo", &pb.AuthRoleRevokePermissionRequest{Role: "none", Key: z}},

		"Sequence/Append":  {"-xoo", &musterpb.AppendRequest{Prefix: a, Values: [][]byte{z}}},
		"Sequence/Resolve": {"-xoo", &musterpb.ResolveRequest{Prefix: a, Count: 1, Digest: make([]byte, 32)}},

		"Quota/QuotaSet":    {"-xxo", &emptypb.Empty{}},
		"Quota/QuotaRemove": {"-xxo", &emptypb.Empty{}},
		"Quota/QuotaList":   {"-ooo", &emptypb.Empty{}},

		"Backup/Log":  {"-xxo", &emptypb.Empty{}},
		"Backup/Base": {"-xxo", &emptypb.Empty{}},

		"Health/Check": {"oooo", &healthpb.HealthCheckRequest{}},
		"Health/List":  {"oooo", &healthpb.HealthListRequest{}},
		"Health/Watch": {"oooo", &healthpb.HealthCheckRequest{}},
	}
}

// outcome makes one call and returns its outcome as a letter of accessRows.
func (a *authFixture) outcome(ctx context.Context, full string, req proto.Message) byte {
	a.Helper()
	described := full
	// Muster's own services are not in the global registry, so borrow another method's descriptor.
	if strings.HasPrefix(full, "/musterpb.") {
		described = pb.Auth_AuthDisable_FullMethodName
	}
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(described, "/"), "/", ".")))
	if err != nil {
		a.Fatal(err)
	}
	method := d.(protoreflect.MethodDescriptor)
	kind, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	if err != nil {
		a.Fatal(err)
	}
	resp := kind.New().Interface()
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	s, err := a.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, full)
	if err != nil {
		a.Fatal(err)
	}
	if err := s.SendMsg(req); err != nil && !errors.Is(err, io.EOF) {
		a.Fatal(err)
	}
	if !method.IsStreamingClient() {
		_ = s.CloseSend()
	}
	err = s.RecvMsg(resp)
	said := status.Convert(err).Message()
	if w, ok := resp.(*pb.WatchResponse); ok {
		said += w.CancelReason
	}
	switch {
	case strings.Contains(said, "user name is empty"):
		return '-'
	case strings.Contains(said, "permission denied"):
		return 'x'
	case status.Code(err) == codes.Unauthenticated:
		return '?'
	}
	return 'o'
}

// The test fails if a served method has no entry in accessRows, so that every new method gets one.
func TestEveryCallEnforcesItsAccessRule(t *testing.T) {
	a := newSequenceFixture(t)
	rows := accessRows()
	var calls []string
	for service, info := range a.server.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			short := service[strings.LastIndex(service, ".")+1:] + "/" + m.Name
			if _, ok := rows[short]; !ok {
				t.Errorf("%s is missing from accessRows", short)
				continue
			}
			calls = append(calls, "/"+service+"/"+m.Name)
		}
	}
	row := func(full string) string { return full[strings.LastIndex(full, ".")+1:] }
	for _, full := range calls {
		r := rows[row(full)]
		if !strings.Contains(full, "Auth/") && !strings.Contains(full, "LeaseRevoke") {
			if got := a.outcome(t.Context(), full, r.req); got != 'o' {
				t.Errorf("%s called anonymously with authentication disabled: %c", full, got)
			}
		}
	}
	a.enable()
	for i, name := range []string{"", "bob", "alice", "root"} {
		ctx := a.as(name)
		for _, full := range calls {
			r := rows[row(full)]
			if r.want[i] == ' ' {
				continue
			}
			if got := a.outcome(ctx, full, r.req); got != r.want[i] {
				t.Errorf("%s by %q: %c, want %c", full, name, got, r.want[i])
			}
		}
	}
	if got := a.outcome(a.as("root"), "/etcdserverpb.Auth/AuthDisable", &pb.AuthDisableRequest{}); got != 'o' {
		t.Errorf("AuthDisable by root: %c", got)
	}
}

func TestRevocationCancelsOnlyAffectedWatchers(t *testing.T) {
	a := newAuthFixture(t)
	a.grant(t.Context(), "b", "")
	a.enable()
	root := a.as("root")
	stream := mustCall(t, func(ctx context.Context, _ int, o ...grpc.CallOption) (pb.Watch_WatchClient, error) {
		return pb.NewWatchClient(a.conn).Watch(ctx, o...)
	}, a.as("alice"), 0)
	create := func(key, end string) *pb.WatchResponse {
		t.Helper()
		err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}}})
		if err != nil {
			t.Fatal(err)
		}
		r, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	if r := create("", "\x00"); !r.Canceled || r.WatchId != -1 || r.CancelReason != rpctypes.ErrGRPCPermissionDenied.Error() {
		t.Errorf("everything: %v", r)
	}
	closed, open := create("a/", "a0"), create("b", "")
	mustCall(t, a.auth.RoleRevokePermission, root, &pb.AuthRoleRevokePermissionRequest{
		Role: "app", Key: []byte("a/"), RangeEnd: []byte("a0"),
	})
	mustCall(t, a.kv.Put, root, &pb.PutRequest{Key: []byte("a/secret")})
	mustCall(t, a.kv.Put, root, &pb.PutRequest{Key: []byte("b")})
	for range 2 {
		r, err := stream.Recv()
		switch {
		case err != nil:
			t.Fatal(err)
		case r.WatchId == closed.WatchId && (!r.Canceled || len(r.Events) > 0 || !strings.Contains(r.CancelReason, "permission denied")):
			t.Errorf("the closed one: %v", r)
		case r.WatchId == open.WatchId && len(r.Events) != 1:
			t.Errorf("the open one: %v", r)
		}
	}
	mustCall(t, a.auth.UserDelete, root, &pb.AuthUserDeleteRequest{Name: "alice"})
	mustCall(t, a.kv.Put, root, &pb.PutRequest{Key: []byte("b")})
	if r, err := stream.Recv(); err == nil && len(r.Events) > 0 {
		t.Errorf("a deleted user got %v", r)
	}
}

// recordingNode records all proposals.
type recordingNode struct {
	*fakeNode
	proposed [][]byte
}

func (w *recordingNode) Propose(ctx context.Context, kind machine.Kind, body []byte, user string, revision uint64) (machine.Result, error) {
	w.proposed = append(w.proposed, slices.Clone(body))
	return w.fakeNode.Propose(ctx, kind, body, user, revision)
}

// logBuffer is a log destination that is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// This covers etcd's advisories GHSA-528j-9r78-wffx and CVE-2021-28235.
func TestPasswordsAreNeitherLoggedNorStored(t *testing.T) {
	w, log := &recordingNode{fakeNode: newFakeNode(t, machine.Config{})}, new(logBuffer)
	conn, _ := serve(t, w.fakeNode, func(cfg *Config) {
		cfg.Node, cfg.Logger = w, slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		cfg.Passwords = authn.NewGuard(authn.MinCost, cfg.Logger)
	})
	c := pb.NewAuthClient(conn)
	mustCall(t, c.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: "root", Password: "hunter2"})
	mustCall(
		t, c.UserChangePassword, t.Context(), &pb.AuthUserChangePasswordRequest{Name: "root", Password: "hunter22"},
	)
	mustCall(t, c.UserGrantRole, t.Context(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	mustCall(t, c.AuthEnable, t.Context(), &pb.AuthEnableRequest{})
	token := mustCall(t, c.Authenticate, t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "hunter22"}).Token
	_, err := c.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "hunter2"})
	if status.Convert(err).Message() != "etcdserver: authentication failed, invalid user ID or password" {
		t.Errorf("a wrong password: %v", err)
	}
	secret, _, _ := strings.Cut(token, ".")
	for _, s := range []string{"hunter2", secret} {
		for _, body := range w.proposed {
			if strings.Contains(string(body), s) {
				t.Errorf("%q appears in a log entry: %q", s, body)
			}
		}
		if strings.Contains(log.String(), s) || strings.Contains(err.Error(), s) {
			t.Errorf("%q was disclosed: %s %v", s, log, err)
		}
	}
	if !strings.Contains(log.String(), "a login was refused") {
		t.Errorf("the refusal wasn't logged: %s", log)
	}
}

func TestAuthChangesAreLoggedWithCaller(t *testing.T) {
	log := new(logBuffer)
	conn, _ := serve(t, newFakeNode(t, machine.Config{}), func(cfg *Config) { cfg.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	a := &authFixture{T: t, auth: pb.NewAuthClient(conn)}
	mustCall(t, a.auth.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: "root", Password: "root's"})
	mustCall(t, a.auth.UserGrantRole, t.Context(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	a.enable()
	root := a.as("root")
	mustCall(t, a.auth.RoleAdd, root, &pb.AuthRoleAddRequest{Name: "app"})
	a.grant(root, "a/", "a0")
	mustCall(t, a.auth.RoleRevokePermission, root, &pb.AuthRoleRevokePermissionRequest{
		Role: "app", Key: []byte("a/"), RangeEnd: []byte("a0"),
	})
	if _, err := a.auth.UserGrantRole(root, &pb.AuthUserGrantRoleRequest{User: "bob", Role: "app"}); err == nil {
		t.Error("there is no bob")
	}
	mustCall(t, a.auth.UserAdd, root, &pb.AuthUserAddRequest{Name: "eve", Password: "eve's"})
	if _, err := a.auth.UserGrantRole(a.as("eve"), &pb.AuthUserGrantRoleRequest{User: "eve", Role: "root"}); err == nil {
		t.Error("eve made herself root")
	}
	for _, want := range []string{
		`level=INFO msg="users and roles changed" by="" from=bufconn change=auth_user_add name=root`,
		`level=INFO msg="users and roles changed" by=root from=bufconn change=auth_role_grant_permission name=app permission=READWRITE key=a/ range-end=a0`,
		`level=INFO msg="users and roles changed" by=root from=bufconn change=auth_role_revoke_permission role=app key=a/ range-end=a0`,
		`level=WARN msg="failed to change users or roles" by=root from=bufconn change=auth_user_grant_role user=bob role=app error=`,
		`level=WARN msg="refused a call that requires the root role" call=/etcdserverpb.Auth/UserGrantRole by=eve from=bufconn error=`,
	} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("%s is missing:\n%s", want, log)
		}
	}
	// This call is denied but must not be logged, because it does not require the root role.
	_, _ = a.auth.UserGet(t.Context(), &pb.AuthUserGetRequest{Name: "eve"})
	if text := log.String(); strings.Count(text, "refused a call") != 1 || strings.Count(text, "user=bob") != 1 {
		t.Errorf("too much is logged:\n%s", text)
	}
}

func TestDeniedAdminCallLogIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(logBuffer)
		conn, _ := serve(t, newFakeNode(t, machine.Config{}), func(cfg *Config) {
			cfg.Authorizer, cfg.Logger = access.New(&fakeUsers{}), slog.New(slog.NewTextHandler(log, nil))
		})
		for range logbudget.PerSecond + 1 {
			_, err := pb.NewMaintenanceClient(conn).Hash(t.Context(), &pb.HashRequest{})
			sameStatus(t, err, rpctypes.ErrGRPCUserEmpty)
		}
		if n := strings.Count(log.String(), "refused a call"); n != logbudget.PerSecond {
			t.Errorf("%d refusals are logged", n)
		}
	})
}

// An unset shell variable easily produces an empty password, which must not allow a login.
func TestEmptyPasswordCannotLogIn(t *testing.T) {
	conn, _ := serve(t, newFakeNode(t, machine.Config{}), nil)
	c := pb.NewAuthClient(conn)
	mustCall(t, c.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: "root", Password: "x"})
	mustCall(t, c.UserGrantRole, t.Context(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	mustCall(t, c.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: "carl"})
	mustCall(t, c.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: "anne", Password: "x"})
	mustCall(t, c.UserChangePassword, t.Context(), &pb.AuthUserChangePasswordRequest{Name: "anne"})
	mustCall(t, c.AuthEnable, t.Context(), &pb.AuthEnableRequest{})
	for _, name := range []string{"carl", "anne"} {
		if _, err := c.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: name}); !strings.Contains(status.Convert(err).Message(), "authentication failed") {
			t.Errorf("%s logs in: %v", name, err)
		}
	}
}

// etcd would store a password hash sent by a client. Silently ignoring the hash would create a user
// with an unknown password.
func TestAHashInPlaceOfAPasswordIsRefused(t *testing.T) {
	conn, _ := serve(t, newFakeNode(t, machine.Config{}), nil)
	c := pb.NewAuthClient(conn)
	_, added := c.UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: "anne", HashedPassword: "aGFzaA=="})
	mustCall(t, c.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: "anne", Password: "x"})
	_, changed := c.UserChangePassword(t.Context(), &pb.AuthUserChangePasswordRequest{Name: "anne", HashedPassword: "aGFzaA=="})
	if status.Code(added) != codes.InvalidArgument || status.Code(changed) != codes.InvalidArgument {
		t.Errorf("got %v, %v", added, changed)
	}
}
