package server

import (
	"crypto"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// identityIn returns the identity whose current key is in the profile in dir, or nil.
func identityIn(s *Server, dir string) *enroll.Identity {
	users := s.node.View().Auth
	p, err := profile.Open(dir)
	if err != nil || !users.Admits(p.User(), enroll.KeyOf(p.Certificate())) {
		return nil
	}
	return users.Identity(p.User())
}

// awaitAdmin waits until dir holds a profile with root access, and returns its key.
func awaitAdmin(t *testing.T, s *Server, dir string) enroll.Digest {
	t.Helper()
	var id *enroll.Identity
	cluster.Eventually(t, 20*time.Second, 10*time.Millisecond, "an administrator in "+dir, func() bool {
		id = identityIn(s, dir)
		return id != nil && id.IsAdmin()
	})
	return id.Key
}

func writeClientProfile(t *testing.T, s *Server, dir, name string, roles ...string) {
	t.Helper()
	_, err := profile.Replace(dir, enroll.Client, func(key crypto.PublicKey) (enroll.Response, error) {
		resp, err := s.issuer.AddClient(t.Context(), name, roles, key)
		resp.Cluster = s.node.ClusterID()
		return resp, err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// demoteProfile replaces the root role of the profile in dir with another role.
func demoteProfile(t *testing.T, s *Server, dir string) {
	t.Helper()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	writeClientProfile(t, s, filepath.Join(t.TempDir(), "anne"), "anne", auth.Root)

	p, err := profile.Open(dir)
	check(p, err)
	config, err := p.TLSConfig()
	check(config, err)
	conn, err := grpc.NewClient(s.cfg.Init, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	check(conn, err)
	defer conn.Close()

	users := pb.NewAuthClient(conn)
	check(users.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "viewer"}))
	check(users.UserGrantRole(t.Context(), &pb.AuthUserGrantRoleRequest{User: p.User(), Role: "viewer"}))
	check(users.UserRevokeRole(t.Context(), &pb.AuthUserRevokeRoleRequest{Name: p.User(), Role: auth.Root}))
}

func TestNewAdminProfileYieldsAnAdministrator(t *testing.T) {
	slot.Parallel(t)
	for name, own := range map[string]bool{"the cluster's profile": false, "the member's own profile": true} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			cfg, _ := initConfig(t)
			cfg.OwnAdminProfile = own
			s, dir := openReady(t, cfg), cfg.AdminProfile
			first := awaitAdmin(t, s, dir)
			restart := func(newProfile bool) {
				closeServer(t, s)
				cfg.NewAdminProfile = newProfile
				s = openReady(t, cfg)
			}
			expectUnchanged := func(isAdmin bool) {
				t.Helper()
				if own { // the member's own check may not have run yet
					if err := s.maintainOwnAdminProfile(cfg.NewAdminProfile); err != nil {
						t.Fatal(err)
					}
				}
				if id := identityIn(s, dir); id == nil || id.Key != first || id.IsAdmin() != isAdmin {
					t.Fatalf("the profile has changed: %+v", id)
				}
			}

			restart(true)
			expectUnchanged(true)

			restart(false)
			demoteProfile(t, s, dir)
			restart(false)
			expectUnchanged(false)

			restart(true)
			if awaitAdmin(t, s, dir) == first {
				t.Error("the demoted key has the root role again")
			}

			// Someone else's profile is where the admin profile should go.
			dir = filepath.Join(t.TempDir(), "bob")
			writeClientProfile(t, s, dir, "bob", "viewer")
			cfg.AdminProfile = dir
			restart(true)
			admin, pattern := dir+"-2", dir
			if own {
				admin, pattern = dir, dir+".old-*"
			}
			awaitAdmin(t, s, admin)
			kept, _ := filepath.Glob(pattern)
			if len(kept) != 1 || identityIn(s, kept[0]) == nil || identityIn(s, kept[0]).IsAdmin() {
				t.Errorf("the viewer's profile was not kept: %v", kept)
			}
		})
	}
}
