package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/sdk"
)

// The benchmarks run as an ordinary user, because root bypasses permission checks.
const benchUser, benchPassword = "bench", "bench's"

// enableTLS configures the server to accept only TLS. It must be called before start.
func (s *serverProcess) enableTLS() error {
	ca, cert, key := filepath.Join(s.dir, "ca.crt"), filepath.Join(s.dir, "server.crt"), filepath.Join(s.dir, "server.key")
	authority, err := pki.NewAuthority("bench", 24*time.Hour)
	if err != nil {
		return err
	}
	issued, err := authority.Issue(pki.Request{CommonName: s.kind, Hosts: []string{"127.0.0.1"}, Valid: 24 * time.Hour})
	if err != nil {
		return err
	}
	if err := issued.Save(cert, key); err != nil {
		return err
	}
	if err := authority.Save(ca, filepath.Join(s.dir, "ca.key")); err != nil {
		return err
	}
	s.args = append(s.args, "--listen-client-urls", "https://"+s.addr, "--advertise-client-urls", "https://"+s.addr, "--cert-file", cert, "--key-file", key)
	s.clientFlags = []string{"--cacert", ca}
	s.access.TLS, err = sdk.LoadTLS(ca, "", "")
	return err
}

// enableAuth enables authentication and creates a user that can read and write all keys.
func (s *serverProcess) enableAuth(ctx context.Context) error {
	everything := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte{0}, RangeEnd: []byte{0}}
	err := bench.CallAll(ctx, s.addr, s.access,
		authCall("UserAdd", &pb.AuthUserAddRequest{Name: "root", Password: benchPassword}),
		authCall("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}),
		authCall("RoleAdd", &pb.AuthRoleAddRequest{Name: benchUser}),
		authCall("RoleGrantPermission", &pb.AuthRoleGrantPermissionRequest{Name: benchUser, Perm: everything}),
		authCall("UserAdd", &pb.AuthUserAddRequest{Name: benchUser, Password: benchPassword}),
		authCall("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: benchUser, Role: benchUser}),
		authCall("AuthEnable", &pb.AuthEnableRequest{}))
	if err != nil {
		return fmt.Errorf("enable authentication on %s: %w", s.kind, err)
	}
	s.clientFlags = append(s.clientFlags, "--user", benchUser+":"+benchPassword)
	return nil
}

func authCall(method string, request proto.Message) bench.Call {
	return bench.NewCall(bench.AuthMethod+method, request, nil)
}
