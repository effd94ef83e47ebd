package ctl

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func roleAddCommand(g *globals) *cobra.Command {
	var purpose rolePurpose
	cmd := &cobra.Command{
		Use:   "add <role name>",
		Short: "Add a role",
		Long: `Add a role with no permissions, or with those for a usual purpose:

  --for app       look up all services, register the --services, and use the
                  keys, locks and queues under --prefix (default: ROLE/)
  --for viewer    read all keys, or only the registry and those under --prefix
  --for metrics   look up all services, as a scraper does to find its targets
  --for operator  diagnose, drain and resume services and hosts, and forget
                  vanished services
  --for auditor   list everyone's rights, and run 'settings', and 'apply'
                  without --yes

These grants for 'config publish' work with or without --for:

  --config PREFIX   read the settings under PREFIX, and try offered values
  --publish PREFIX  write and publish those settings, as a CI job does

The result is an ordinary role. With these flags, repeating the command adds to it.
To take rights away, use 'role set'.`,
		Example: `  muster ctl role add app
  muster ctl role add shop --for app --prefix shop/ --services web,pay
  muster ctl role add support --for viewer
  muster ctl role add on-call --for operator
  muster ctl role add ci --publish settings/`,
		RunE: g.runWithArgs(1, "role add command requires role name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			created := confirmation[*pb.AuthRoleAddResponse](fmt.Sprintf("Role %s created", args[0]))
			role, err := purpose.role(v, args[0])
			if err != nil {
				return err
			}
			if len(role.permissions()) == 0 {
				return callAuthAndPrint(ctx, v, pb.AuthClient.RoleAdd, &pb.AuthRoleAddRequest{Name: args[0]}, created)
			}
			if err := checkFormat(v.g.format, created(nil)); err != nil {
				return err
			}
			ctx, client, err := v.openLimited(ctx)
			if err != nil {
				return err
			}
			auth := pb.NewAuthClient(client.Conn())
			if role, err = purpose.keepWrites(ctx, auth, role); err != nil {
				return err
			}
			added, err := role.createRole(ctx, auth)
			if err != nil {
				return err
			}
			whole, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: role.name})
			if err != nil {
				return err
			}
			v.noteRights(role.name, added, settings.DescribeRole(enroll.NewRole(role.name, whole.GetPerm())))
			purpose.warnOfWritableSettings(v, whole.GetPerm())
			return v.print(created(&pb.AuthRoleAddResponse{}))
		}),
	}
	purpose.register(cmd)
	return cmd
}

func (v *invocation) noteRights(role string, added, all []string) {
	kept := settings.MissingFrom(all, added)
	v.notef("Role %s may:\n", role)
	for _, right := range added {
		v.notef("  %s\n", right)
	}
	for _, right := range kept {
		v.notef("  %s (as before)\n", right)
	}
	if len(kept) > 0 {
		v.notef("Warning: the role has kept its earlier rights. To replace them, use 'muster ctl role set'.\n")
	}
}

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
	if _, err := auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: r.name}); err != nil && !isEtcdError(err, rpctypes.ErrGRPCRoleAlreadyExist) {
		return nil, err
	}
	for _, perm := range r.permissions() {
		if _, err := auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: r.name, Perm: perm}); err != nil {
			return nil, err
		}
	}
	return settings.DescribeRole(enroll.NewRole(r.name, r.permissions())), nil
}

func (r prefixRole) permissions() []*authpb.Permission {
	return settings.Prefixes{Read: r.read, Write: r.write, Auditor: r.auditor}.Permissions()
}
