package v3rpc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/node"
)

func errorOf[T any](_ T, err error) error { return err }

// meanwhile arranges for auth changes to be applied later, just before the nth of the coming read
// barriers and proposals.
func (a *authFixture) meanwhile(nth int, changes ...*pb.InternalRaftRequest) {
	f := func() { a.apply(changes...) }
	if nth > 1 {
		f = func() { a.meanwhile(nth-1, changes...) }
	}
	a.node.late.Store(&f)
}

func TestLoginObservesConcurrentAuthChanges(t *testing.T) {
	const barrier, proposal = 1, 2
	for _, c := range []struct {
		at     int
		change *pb.InternalRaftRequest
		want   error
	}{
		{barrier, usersOn, nil},
		{barrier, usersOff, rpctypes.ErrGRPCAuthNotEnabled},
		{proposal, deleteBob, nil},
		{proposal, newPassword, rpctypes.ErrGRPCAuthFailed},
		{proposal, deleteAlice, rpctypes.ErrGRPCAuthFailed},
	} {
		a := newAuthFixture(t)
		if c.change != usersOn {
			a.expect("while users are off", errorOf(a.auth.Authenticate(t.Context(), &pb.AuthenticateRequest{})), rpctypes.ErrGRPCAuthNotEnabled)
			a.enable()
		}
		a.meanwhile(c.at, c.change)
		r, err := a.auth.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "alice", Password: "alice's"})
		a.expect(c.change.String(), err, c.want)
		if err != nil {
			continue
		}
		if index := a.node.View().Index; !strings.HasSuffix(r.Token, fmt.Sprint(".", index)) {
			t.Errorf("the token of entry %d is %s", index, r.Token)
		}
		ctx := metadata.AppendToOutgoingContext(byToken(t.Context(), r.Token), "authorization", "a proxy's", "token", "a second one")
		mustCall(t, a.kv.Put, ctx, &pb.PutRequest{Key: []byte("a/1")})
	}
}

func TestAPasswordThatChangesWhileItIsComparedGivesNoToken(t *testing.T) {
	a := newAuthFixture(t)
	a.enable()
	s := &authServer{member: &member{node: a.node}, users: a.node.users, passwords: authn.NewGuard(authn.MinCost, a.server.guard.log)}
	// The server calls s.remote just before it compares the password, so change the password there.
	s.remote = func(context.Context) string { a.apply(newPassword); return "" }
	a.expect("login", errorOf(s.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "alice", Password: "alice's"})), rpctypes.ErrGRPCAuthFailed)
}

func TestWrongPasswordsSlowDownOnlyTheirOwnAddress(t *testing.T) {
	inBubble(t, "two clients", func(a *authFixture) {
		a.enable()
		for host := range byte(2) {
			c, began := pb.NewAuthClient(dialAs(a.T, a.server, &net.TCPAddr{IP: net.IPv4(192, 0, 2, host)})), time.Now()
			for range 4 {
				a.expect("login", errorOf(c.Authenticate(a.Context(), &pb.AuthenticateRequest{Name: "alice"})), rpctypes.ErrGRPCAuthFailed)
			}
			if took := time.Since(began); took != 100*time.Millisecond {
				a.Errorf("four misses of client %d took %v", host, took)
			}
		}
	})
}

func TestARequestIsRefusedIfARevocationOvertakesIt(t *testing.T) {
	a := newAuthFixture(t)
	a.enable()
	alice, leases, get := a.as("alice"), pb.NewLeaseClient(a.conn), &pb.RangeRequest{Key: []byte("a/1")}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: get}}}}
	ttl := &pb.LeaseTimeToLiveRequest{ID: 2, Keys: true}
	for name, call := range map[string]func() error{
		"range":        func() error { return errorOf(a.kv.Range(alice, get)) },
		"txn":          func() error { return errorOf(a.kv.Txn(alice, txn)) },
		"put":          func() error { return errorOf(a.kv.Put(alice, &pb.PutRequest{Key: get.Key})) },
		"lease's keys": func() error { return errorOf(leases.LeaseTimeToLive(alice, ttl)) },
		"revoke":       func() error { return errorOf(leases.LeaseRevoke(alice, &pb.LeaseRevokeRequest{ID: 2})) },
	} {
		a.apply(grantApp)
		a.meanwhile(1, revokeApp)
		a.expect(name, call(), rpctypes.ErrGRPCPermissionDenied)
		a.expect(name+" again", call(), rpctypes.ErrGRPCPermissionDenied)
	}
}

func TestARequestOutlastsAChangeOfRightsButNotOfItsPassword(t *testing.T) {
	for _, name := range []string{"range", "put"} {
		a := newAuthFixture(t)
		a.enable()
		a.apply(grantApp)
		alice, key := a.as("alice"), []byte("a/1")
		call := func() error {
			if name == "put" {
				return errorOf(a.kv.Put(alice, &pb.PutRequest{Key: key}))
			}
			return errorOf(a.kv.Range(alice, &pb.RangeRequest{Key: key}))
		}

		a.meanwhile(1, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "unrelated"}})
		a.expect(name, call(), nil)
		change := &pb.AuthUserChangePasswordRequest{Name: "alice"}
		a.meanwhile(1, &pb.InternalRaftRequest{AuthUserChangePassword: change})
		a.expect(name+" with the old password", call(), rpctypes.ErrGRPCAuthOldRevision)
	}
}

func TestEachVariantOfAReadNeedsItsOwnPermission(t *testing.T) {
	a := newAuthFixture(t)
	a.enable()
	alice, key := a.as("alice"), []byte("a/1")
	expect := func(want byte, method string, r proto.Message) {
		t.Helper()
		if got := a.outcome(alice, "/etcdserverpb."+method, r); got != want {
			t.Errorf("%s %v: %c, want %c", method, r, got, want)
		}
	}
	for kind, inside := range map[authpb.Permission_Type]byte{authpb.READ: 'o', authpb.WRITE: 'x'} {
		a.apply(appMay(kind, "a/", "a0"), appMay(kind, "z", ""), appMay(kind, "\x00", ""))
		for end, want := range map[string]byte{"": inside, "a0": inside, "a1": 'x', "\x00": 'x'} {
			for _, r := range []*pb.RangeRequest{{}, {Serializable: true}, {CountOnly: true}, {KeysOnly: true}, {Revision: 1}} {
				r.Key, r.RangeEnd = key, []byte(end)
				expect(want, "KV/Range", r)
				expect(want, "KV/RangeStream", r)
				expect(want, "KV/Txn", &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: r}}}})
				create := &pb.WatchCreateRequest{Key: key, RangeEnd: r.RangeEnd, StartRevision: r.Revision}
				expect(want, "Watch/Watch", &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
			}
			expect(want, "KV/Txn", &pb.TxnRequest{Compare: []*pb.Compare{{Key: key, RangeEnd: []byte(end)}}})
		}
		expect(inside, "Watch/Watch", watchOf(""))
		expect(inside, "Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 2, Keys: true})
		expect(inside, "Lease/LeaseLeases", &pb.LeaseLeasesRequest{})
		expect('o', "Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 2})
	}
	a.apply(appMay(authpb.WRITE, "a/", "a0"), appMay(authpb.READ, "z", ""))
	expect('x', "Lease/LeaseLeases", &pb.LeaseLeasesRequest{})
	expect('o', "Maintenance/Alarm", &pb.AlarmRequest{})
	expect('x', "Maintenance/Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE})
	expect('x', "Auth/RoleGet", &pb.AuthRoleGetRequest{Role: "root"})
	expect('x', "Auth/UserGet", &pb.AuthUserGetRequest{Name: "unknown"})
	expect('x', "Auth/UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "alice", Password: "new"})
}

func TestUsersAndRolesAreShownAsOfTheLastAcknowledgedChange(t *testing.T) {
	a := newAuthFixture(t)
	same := func(got, want any) {
		t.Helper()
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%v, want %v", got, want)
		}
	}
	for _, change := range (authChanges{usersOff, usersOn}) {
		a.meanwhile(1, change)
		status := mustCall(t, a.auth.AuthStatus, t.Context(), &pb.AuthStatusRequest{})
		same(status.Enabled, change == usersOn)
		same(status.AuthRevision, a.node.View().Auth.Revision)
	}
	root := a.as("root")
	a.meanwhile(1, deleteBob)
	same(mustCall(t, a.auth.UserList, root, &pb.AuthUserListRequest{}).Users, "[alice root]")
	same(mustCall(t, a.auth.UserGet, root, &pb.AuthUserGetRequest{Name: "alice"}).Roles, "[app]")
	same(errorOf(a.auth.UserGet(root, &pb.AuthUserGetRequest{Name: "bob"})), rpctypes.ErrGRPCUserNotFound)
	same(errorOf(a.auth.RoleGet(root, &pb.AuthRoleGetRequest{Role: "root"})), rpctypes.ErrGRPCRoleNotFound)
	mustCall(t, a.auth.RoleAdd, root, &pb.AuthRoleAddRequest{Name: "root"})
	same(mustCall(t, a.auth.RoleList, root, &pb.AuthRoleListRequest{}).Roles, "[app root]")
	for role, r := range map[string][2]string{"app": {"a/", "a0"}, "root": {"", "\x00"}} {
		same(mustCall(t, a.auth.RoleGet, root, &pb.AuthRoleGetRequest{Role: role}).Perm,
			[]*authpb.Permission{{PermType: authpb.READWRITE, Key: []byte(r[0]), RangeEnd: []byte(r[1])}})
	}
	mustCall(t, a.auth.UserGrantRole, root, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"})
	alice := a.as("alice")
	a.meanwhile(1, &pb.InternalRaftRequest{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "root"}})
	same(errorOf(a.auth.UserList(alice, &pb.AuthUserListRequest{})), rpctypes.ErrGRPCPermissionDenied)
}

func TestPasswordsThatCannotBeUsedAreNotStored(t *testing.T) {
	a, ctx, long := newAuthFixture(t), t.Context(), strings.Repeat("x", 73)
	if errorOf(a.auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "eve", Password: long})) == nil ||
		errorOf(a.auth.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: "alice", Password: long})) == nil {
		t.Error("a password too long for bcrypt is accepted")
	}
	mustCall(t, a.auth.UserAdd, ctx, &pb.AuthUserAddRequest{
		Name: "eve", Password: long, Options: &authpb.UserAddOptions{NoPassword: true},
	})
	mustCall(t, a.auth.UserChangePassword, ctx, &pb.AuthUserChangePasswordRequest{Name: "eve", Password: "x"})
	a.enable()
	if _, err := a.auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "eve", Password: "x"}); !strings.Contains(fmt.Sprint(err), authn.ErrNoPassword.Error()) {
		t.Errorf("a user without a password: %v", err)
	}
}

func TestAMemberWithoutQuorumDoesNotGuessAnswers(t *testing.T) {
	a, ctx, lost := newAuthFixture(t), t.Context(), node.ErrTimeout
	a.node.refuse.Store(&lost)
	leases := pb.NewLeaseClient(a.conn)
	renewals, err := leases.LeaseKeepAlive(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for name, err := range map[string]error{
		"status":       errorOf(a.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})),
		"users":        errorOf(a.auth.UserList(ctx, &pb.AuthUserListRequest{})),
		"roles":        errorOf(a.auth.RoleList(ctx, &pb.AuthRoleListRequest{})),
		"login":        errorOf(a.auth.Authenticate(ctx, &pb.AuthenticateRequest{})),
		"txn":          errorOf(a.kv.Txn(ctx, &pb.TxnRequest{})),
		"members":      errorOf(pb.NewClusterClient(a.conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})),
		"time to live": errorOf(leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1})),
		"renewal":      errors.Join(renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}), errorOf(renewals.Recv())),
	} {
		a.expect(name, err, rpctypes.ErrGRPCTimeout)
	}
}
