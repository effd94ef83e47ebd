package source_test

import (
	"errors"
	"io"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

// backupUser enables authentication, and returns the connection of the user anne, who has the
// backup role.
func (f *fixture) backupUser() grpc.ClientConnInterface {
	conn := f.EnableAuth(f.t, "anne").Conn()
	must.Do(f.t, source.CreateRole(f.t.Context(), conn))
	_, err := pb.NewAuthClient(conn).UserGrantRole(f.t.Context(), &pb.AuthUserGrantRoleRequest{User: "anne", Role: source.Role})
	must.Do(f.t, err)
	anne, err := f.Login(f.t, "anne").ConnTo("member:1")
	must.Do(f.t, err)
	return anne
}

// saveSnapshot reads a snapshot with etcd's method, and calls each after every message.
func (f *fixture) saveSnapshot(conn grpc.ClientConnInterface, each func()) error {
	s, err := pb.NewMaintenanceClient(conn).Snapshot(f.t.Context(), &pb.SnapshotRequest{})
	for err == nil {
		_, err = s.Recv()
		each()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func TestRoleTakesBackupsButWritesOnlyItsOwnKeys(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		anne := f.backupUser()
		_, followErr := source.Follow(t.Context(), anne, archive.Anchor{})
		_, baseErr := source.Base(t.Context(), anne, archive.Anchor{}, io.Discard)
		must.Do(f.t, errors.Join(followErr, baseErr, f.saveSnapshot(anne, func() {})))
		for key, want := range map[string]codes.Code{"/muster/backup/lock": codes.OK, "/muster/v1/x": codes.PermissionDenied, "app": codes.PermissionDenied} {
			if _, err := pb.NewKVClient(anne).Put(t.Context(), &pb.PutRequest{Key: []byte(key)}); status.Code(err) != want {
				t.Errorf("put %s: got %v, want %v", key, err, want)
			}
		}
		if err := source.CreateRole(t.Context(), anne); status.Code(err) != codes.PermissionDenied {
			t.Errorf("CreateRole without the root role: %v", err)
		}
	})
}

func TestCreateRoleCompletesTheRoleAndThenChangesNothing(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		root := f.EnableAuth(t, source.Role)
		membertest.Grant(t, root, source.Role, authpb.Permission_READ, "/muster/backup/")
		must.Do(f.t, source.CreateRole(t.Context(), root.Conn()))
		state := f.View().Auth
		a, err := state.Access(source.Role, state.Revision)
		must.Do(f.t, errors.Join(err, state.CheckBackup(source.Role)))
		must.Do(f.t, errors.Join(a.Write([]byte("/muster/backup/x"), nil), source.CreateRole(t.Context(), root.Conn())))
		if got := f.View().Auth.Revision; got != state.Revision {
			t.Errorf("repeating CreateRole changed the auth revision from %d to %d", state.Revision, got)
		}
	})
}

func TestStreamsEndWhenTheRightIsLost(t *testing.T) {
	for name, c := range map[string]struct {
		method  string
		request any
		want    codes.Code
	}{
		"role revoked": {"UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "anne", Role: source.Role}, codes.PermissionDenied},
		"keys revoked": {"RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{Role: source.Role, Key: []byte{0}, RangeEnd: []byte{0}}, codes.PermissionDenied},
		"new password": {"UserChangePassword", &pb.AuthUserChangePasswordRequest{Name: "anne", Password: "other"}, codes.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, f *fixture) {
				f.put("more than the flow-control window", 3<<20)
				anne := f.backupUser()
				root := f.Login(t, "root").Conn()
				s, err := source.Follow(t.Context(), anne, archive.Anchor{})
				must.Do(f.t, err)
				// The right is lost while both snapshots are being sent.
				var snapshotErr error
				revoke := sync.OnceFunc(func() {
					must.Do(f.t, root.Invoke(
						t.Context(), "/etcdserverpb.Auth/"+c.method, c.request, new(pb.AuthDisableResponse),
					))
				})
				_, baseErr := source.Base(t.Context(), anne, archive.Anchor{}, writerFunc(sync.OnceFunc(func() { snapshotErr = f.saveSnapshot(anne, revoke) })))
				for stream, err := range map[string]error{"Log": drain(s), "Base": baseErr, "Snapshot": snapshotErr} {
					if status.Code(err) != c.want {
						t.Errorf("%s: got %v, want %v", stream, err, c.want)
					}
				}
			})
		})
	}
}

func TestAnonymousStreamEndsWhenAuthenticationIsEnabled(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		s := f.follow(f.anchor())
		f.EnableAuth(t)
		if err := drain(s); status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v, want etcd's error for an empty user name", err)
		}
	})
}
