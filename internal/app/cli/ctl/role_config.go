package ctl

import (
	"context"
	"slices"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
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

// extend returns r with the permissions for the settings and their records.
func (c *configGrants) extend(r prefixRole) (prefixRole, error) {
	for _, p := range slices.Concat(c.config, c.publish) {
		for _, own := range []string{keyspace.Root, configrecord.Root} {
			if interval.Prefix([]byte(p)).Overlaps(interval.Prefix([]byte(own))) {
				return r, badArgs("the prefix %s overlaps Muster's keys under %s: use one such as settings/", p, own)
			}
		}
		if err := configrecord.CheckKey(p); err != nil {
			return r, badArgs("%v", err)
		}
	}

	for _, p := range c.config {
		r.read = append(r.read, p, configrecord.Offers+p)
		r.write = append(r.write, configrecord.Reports+p)
	}
	for _, p := range c.publish {
		r.read = append(r.read, configrecord.Reports+p)
		r.write = append(r.write, p, configrecord.Offers+p)
	}
	return r, nil
}

// keepWrites returns r with write access to those of the grants' prefixes that the stored role may
// write. A grant replaces the permission for the same range, but "role add" must only add.
func (c *configGrants) keepWrites(ctx context.Context, auth pb.AuthClient, r prefixRole) (prefixRole, error) {
	grants, err := c.extend(prefixRole{})
	if err != nil || len(grants.read) == 0 {
		return r, err
	}

	stored, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: r.name})
	if isEtcdError(err, rpctypes.ErrGRPCRoleNotFound) {
		return r, nil
	}
	for _, perm := range stored.GetPerm() {
		p := string(perm.Key)
		isReplaced := slices.Contains(grants.read, p) && string(perm.RangeEnd) == sdk.PrefixEnd(p)
		if isReplaced && perm.PermType != authpb.Permission_READ {
			r.write = append(r.write, p)
		}
	}
	return r, err
}

// warnOfWritableSettings warns if a reader's other permissions let it bypass a rollout.
func (c *configGrants) warnOfWritableSettings(v *invocation, permissions []*authpb.Permission) {
	for _, p := range missingFrom(c.config, c.publish) {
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
