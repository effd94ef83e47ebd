package ctl

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

func roleAddCommand(g *globals) *cobra.Command {
	var purpose rolePurpose
	cmd := &cobra.Command{
		Use:   "add <role name>",
		Short: "Add a role",
		Long: `Add a role with no permissions, or with those for a usual purpose:

  --for app      look up all services, register the --services, and use the
                 keys, locks and queues under --prefix (default: ROLE/)
  --for viewer   read all keys, or only the registry and those under --prefix
  --for metrics  look up all services, as a scraper does to find its targets

These grants for 'config publish' work with or without --for:

  --config PREFIX   read the settings under PREFIX, and try offered values
  --publish PREFIX  write and publish those settings, as a CI job does

The result is an ordinary role. With these flags, repeating the command adds to it.
To take rights away, use 'role set'.`,
		Example: `  muster ctl role add app
  muster ctl role add shop --for app --prefix shop/ --services web,pay
  muster ctl role add support --for viewer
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
			v.noteRights(role.name, added, describeRole(enroll.NewRole(role.name, whole.GetPerm())))
			purpose.warnOfWritableSettings(v, whole.GetPerm())
			return v.print(created(&pb.AuthRoleAddResponse{}))
		}),
	}
	purpose.register(cmd)
	return cmd
}

func (v *invocation) noteRights(role string, added, all []string) {
	kept := missingFrom(all, added)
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
	f.StringVar(&p.name, "for", "", "grant the permissions of an app, a viewer or a metrics scraper")
	f.StringArrayVar(&p.prefixes, "prefix", nil,
		"key `prefix` that an app may write, or a viewer may read; may be repeated")
	f.StringSliceVar(&p.services, "services", nil, "services that an app may register: "+serviceForms)
	p.configGrants.register(f)
	complete(cmd, "for", "app", "viewer", "metrics")
}

// role returns the role that the flags describe. Without flags, it has no permissions.
func (p *rolePurpose) role(v *invocation, name string) (prefixRole, error) {
	given := map[string][]string{
		"for": {p.name}, "prefix": p.prefixes, "services": p.services, "config": p.config, "publish": p.publish,
	}
	role, err := prefixRole{name: name}, checkNotEmpty(v.cmd.Flags(), given)
	if err == nil && (p.name != "" || len(p.prefixes)+len(p.services) > 0) {
		role, err = roleFor(name, p.name, p.prefixes, p.services)
	}
	if err != nil {
		return role, err
	}
	return p.extend(role)
}

// roleFor returns the role that the flags of "role add" describe.
func roleFor(name, purpose string, prefixes, services []string) (r prefixRole, _ error) {
	r = prefixRole{name: name, read: []string{keyspace.Registry, keyspace.Replicas}}
	switch {
	case purpose != "app" && purpose != "viewer" && purpose != "metrics":
		return r, badArgs("specify the role's purpose with --for app, viewer or metrics")
	case purpose != "app" && len(services) > 0, purpose == "metrics" && len(prefixes) > 0:
		return r, badArgs("only --for app takes --services, and --for metrics takes no --prefix")
	case purpose == "metrics":
		r.read = append(r.read, keyspace.Hosts, keyspace.Vanished)
	case purpose == "viewer" && len(prefixes) == 0:
		r.read = []string{""}
	case purpose == "viewer":
		r.read = append([]string{keyspace.Root, keyspace.DNSRecords}, prefixes...)
	case purpose == "app" && len(prefixes) == 0:
		r.write = []string{name + "/"}
	default:
		r.write = slices.Clone(prefixes)
	}
	if i := slices.IndexFunc(r.write, func(p string) bool { return strings.HasPrefix(keyspace.Instances, p) }); i >= 0 {
		return r, badArgs("--prefix %s includes %s, so the app could change every service: use a prefix of its own, such as %s/", r.write[i], keyspace.Instances, name)
	}
	patterns, err := parseServices(services)
	for _, pattern := range patterns {
		path, _, _ := strings.Cut(pattern+"/", "*")
		r.write = append(r.write, keyspace.Instances+path, keyspace.Health+path, keyspace.Held+path)
	}
	return r, err
}

// A prefixRole is a role with the key prefixes that it may read, and those that it may also write.
type prefixRole struct {
	name        string
	read, write []string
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
	return describeRole(enroll.NewRole(r.name, r.permissions())), nil
}

func (r prefixRole) permissions() (list []*authpb.Permission) {
	for _, prefix := range slices.Concat(missingFrom(r.read, r.write), r.write) {
		perm := new(authpb.Permission)
		perm.Key, perm.RangeEnd, _ = permissionRange([]string{prefix}, true, false) // any prefix is valid
		if slices.Contains(r.write, prefix) {
			perm.PermType = authpb.Permission_READWRITE
		}
		list = append(list, perm)
	}
	return list
}

// describeRole returns a line such as "read PREFIX" for each permission.
func describeRole(r *enroll.Role) (rights []string) {
	verbs := map[authpb.Permission_Type]string{
		authpb.Permission_READ: "read", authpb.Permission_WRITE: "only write", authpb.Permission_READWRITE: "write",
	}
	for _, p := range r.Permissions {
		keys, end := string(p.Key), string(p.End)
		switch {
		case end == "":
			keys = "the key " + keys
		case end == "\x00" && keys <= "\x00":
			keys = "all keys"
		case end == "\x00":
			keys = "all keys from " + keys
		case end != sdk.PrefixEnd(keys):
			keys = "the keys from " + keys + " up to " + end
		}
		rights = append(rights, verbs[authpb.Permission_Type(p.Type)]+" "+keys)
	}
	return rights
}
