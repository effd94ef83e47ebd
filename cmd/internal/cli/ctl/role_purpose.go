package ctl

import (
	"context"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// rolePurpose holds the flags that describe a usual role.
type rolePurpose struct {
	name               string
	prefixes, services []string
	configGrants
}

func (p *rolePurpose) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&p.name, "for", "",
		"grant the permissions of an app, a viewer, a metrics scraper, an operator or an auditor")
	f.StringArrayVar(&p.prefixes, "prefix", nil,
		"key `prefix` that an app may write, or a viewer may read; may be repeated")
	f.StringSliceVar(&p.services, "services", nil, "services that an app may register: "+serviceForms)
	p.configGrants.register(f)
	complete(cmd, "for", settings.Purposes()...)
}

// role returns the role that the flags describe. Without flags, it has no permissions.
func (p *rolePurpose) role(v *invocation, name string) (prefixRole, error) {
	given := map[string][]string{
		"for": {p.name}, "prefix": p.prefixes, "services": p.services, "config": p.config, "publish": p.publish,
	}
	if err := checkNotEmpty(v.cmd.Flags(), given); err != nil {
		return prefixRole{}, err
	}
	r, err := settings.Purpose{
		For: p.name, Prefixes: p.prefixes, Services: p.services, Config: p.config, Publish: p.publish,
	}.Expand(name)
	return prefixRole{name, r.Read, r.Write, r.Auditor}, wrapFailure(exitArgs, "", err)
}

// A prefixRole is a role with the key prefixes that it may read, and those that it may also write.
type prefixRole struct {
	name        string
	read, write []string
	auditor     bool
}

// createRole creates the missing parts of the role. It returns the role's permissions in the form
// "read PREFIX".
func (r prefixRole) createRole(ctx context.Context, auth pb.AuthClient) (grants []string, _ error) {
	_, err := auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: r.name})
	if err != nil && !isEtcdError(err, rpctypes.ErrGRPCRoleAlreadyExist) {
		return nil, err
	}
	for _, perm := range r.permissions() {
		grant := &pb.AuthRoleGrantPermissionRequest{Name: r.name, Perm: perm}
		if _, err := auth.RoleGrantPermission(ctx, grant); err != nil {
			return nil, err
		}
	}
	return settings.DescribeRole(enroll.NewRole(r.name, r.permissions())), nil
}

func (r prefixRole) permissions() []*authpb.Permission {
	return settings.Prefixes{Read: r.read, Write: r.write, Auditor: r.auditor}.Permissions()
}
