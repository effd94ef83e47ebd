package source

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

// Role is the name of the role that may take backups.
const Role = auth.BackupRole

// CreateRole creates [Role], which may read every key and write below /muster/backup/. It needs the
// root role. If the role exists, CreateRole adds only the permissions that it lacks, because every
// change to a role makes clients log in again.
func CreateRole(ctx context.Context, conn grpc.ClientConnInterface) error {
	client := pb.NewAuthClient(conn)
	_, err := client.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: Role})
	if err != nil && status.Convert(err).Message() != rpctypes.ErrorDesc(rpctypes.ErrGRPCRoleAlreadyExist) {
		return fmt.Errorf("cannot create the role %s: %w", Role, err)
	}
	role, err := client.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: Role})
	if err != nil {
		return fmt.Errorf("cannot read the role %s: %w", Role, err)
	}
	has := auth.Granted(role.Perm...)
	end, _ := interval.Prefix([]byte(keyspace.Backups)).End()
	for _, p := range []*authpb.Permission{
		{PermType: authpb.Permission_READ, Key: []byte{0}, RangeEnd: []byte{0}},
		{PermType: authpb.Permission_READWRITE, Key: []byte(keyspace.Backups), RangeEnd: []byte(end)},
	} {
		if has.Read(p.Key, p.RangeEnd) == nil && (p.PermType == authpb.Permission_READ || has.Write(p.Key, p.RangeEnd) == nil) {
			continue
		}
		if _, err := client.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: Role, Perm: p}); err != nil {
			return fmt.Errorf("cannot grant a permission to the role %s: %w", Role, err)
		}
	}
	return nil
}
