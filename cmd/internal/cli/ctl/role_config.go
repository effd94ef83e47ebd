package ctl

import (
	"context"
	"slices"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/sdk"
)

// configGrants holds the prefixes of the settings that a role reads, and of those that it publishes.
type configGrants struct{ config, publish []string }

func (c *configGrants) register(f *pflag.FlagSet) {
	f.StringArrayVar(&c.config, "config", nil,
		"key `prefix` of settings that the role reads and is offered; may be repeated")
	f.StringArrayVar(&c.publish, "publish", nil,
		"key `prefix` of settings that the role may write and publish; may be repeated")
}

// keepWrites returns r with write access to those of the grants' prefixes that the stored role may
// write. A grant replaces the permission for the same range, but "role add" must only add.
func (c *configGrants) keepWrites(ctx context.Context, auth pb.AuthClient, r prefixRole) (prefixRole, error) {
	grants, err := settings.Purpose{Config: c.config, Publish: c.publish}.Expand(r.name)
	if err != nil || len(grants.Read) == 0 {
		return r, err
	}

	stored, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: r.name})
	if isEtcdError(err, rpctypes.ErrGRPCRoleNotFound) {
		return r, nil
	}
	for _, perm := range stored.GetPerm() {
		p := string(perm.Key)
		isReplaced := slices.Contains(grants.Read, p) && string(perm.RangeEnd) == sdk.PrefixEnd(p)
		if isReplaced && perm.PermType != authpb.Permission_READ {
			r.write = append(r.write, p)
		}
	}
	return r, err
}

// warnOfWritableSettings warns if a reader's other permissions let it bypass a rollout.
func (c *configGrants) warnOfWritableSettings(v *invocation, permissions []*authpb.Permission) {
	for _, p := range settings.MissingFrom(c.config, c.publish) {
		writes := func(perm *authpb.Permission) bool {
			return perm.PermType != authpb.Permission_READ &&
				interval.Of(perm.Key, perm.RangeEnd).Overlaps(interval.Prefix([]byte(p)))
		}
		if slices.ContainsFunc(permissions, writes) {
			v.notef("Warning: the role may also write keys under %s, and so change settings without a rollout.\n"+
				"  Keep settings outside the prefixes that it writes; --for app writes ROLE/ by default.\n", p)
		}
	}
}
