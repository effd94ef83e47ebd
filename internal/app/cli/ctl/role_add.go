package ctl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/keyspace"
)

func roleAddCommand(g *globals) *cobra.Command {
	var purpose string
	var prefixes, services []string
	cmd := &cobra.Command{
		Use:   "add <role name>",
		Short: "Add a role",
		Long: `Add a role with no permissions, or with those for a usual purpose:

  --for app      look up all services, register the --services, and use the
                 keys, locks and queues under --prefix (default: ROLE/)
  --for viewer   read all keys, or only the registry and those under --prefix
  --for metrics  look up all services, as a scraper does to find its targets

The result is an ordinary role. With --for, repeating the command adds to it.`,
		Example: `  muster ctl role add app
  muster ctl role add shop --for app --prefix shop/ --services web,pay
  muster ctl role add support --for viewer`,
		RunE: g.runWithArgs(1, "role add command requires role name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			created := confirmation[*pb.AuthRoleAddResponse](fmt.Sprintf("Role %s created", args[0]))
			if err := checkNotEmpty(v.cmd.Flags(), map[string][]string{"for": {purpose}, "prefix": prefixes, "services": services}); err != nil {
				return err
			}
			if purpose == "" && len(prefixes)+len(services) == 0 {
				return callAuthAndPrint(ctx, v, pb.AuthClient.RoleAdd, &pb.AuthRoleAddRequest{Name: args[0]}, created)
			}
			role, err := roleFor(args[0], purpose, prefixes, services)
			if err != nil {
				return err
			}
			ctx, client, err := v.openLimited(ctx)
			if err != nil {
				return err
			}
			grants, err := role.createRole(ctx, pb.NewAuthClient(client.Conn()))
			if err != nil {
				return err
			}
			v.notef("Role %s may:\n", role.name)
			for _, grant := range grants {
				v.notef("  %s\n", grant)
			}
			return v.print(created(&pb.AuthRoleAddResponse{}))
		}),
	}
	cmd.Flags().StringVar(&purpose, "for", "", "grant the permissions of an app, a viewer or a metrics scraper")
	cmd.Flags().StringArrayVar(&prefixes, "prefix", nil, "key `prefix` that an app may write, or a viewer may read; may be repeated")
	cmd.Flags().StringSliceVar(&services, "services", nil, "services that an app may register: "+serviceForms)
	complete(cmd, "for", "app", "viewer", "metrics")
	return cmd
}

// roleFor returns the role that the flags of "role add" describe.
func roleFor(name, purpose string, prefixes, services []string) (r prefixRole, _ error) {
	r = prefixRole{name: name, read: []string{keyspace.Registry, keyspace.Replicas}}
	switch {
	case purpose != "app" && purpose != "viewer" && purpose != "metrics":
		return r, badArgs("specify the role's purpose with --for app, viewer or metrics")
	case purpose != "app" && len(services) > 0, purpose == "metrics" && len(prefixes) > 0:
		return r, badArgs("only --for app takes --services, and --for metrics takes no --prefix")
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
	for _, prefix := range slices.Concat(r.read, r.write) {
		perm, verb := new(authpb.Permission), "read"
		perm.Key, perm.RangeEnd, _ = permissionRange([]string{prefix}, true, false) // any prefix is valid
		if slices.Contains(r.write, prefix) {
			perm.PermType, verb = authpb.Permission_READWRITE, "write"
		}
		if _, err := auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: r.name, Perm: perm}); err != nil {
			return nil, err
		}
		grants = append(grants, verb+" "+cmp.Or(prefix, "all keys"))
	}
	return grants, nil
}
