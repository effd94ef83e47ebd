package ctl

import (
	"slices"

	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/base/interval"
)

// configGrants holds the prefixes of the settings that a role reads, and of those that it publishes.
type configGrants struct{ config, publish []string }

func (c *configGrants) register(f *pflag.FlagSet) {
	f.StringArrayVar(&c.config, "config", nil,
		"key `prefix` of configuration values that the role subscribes to; may be repeated")
	f.StringArrayVar(&c.publish, "publish", nil,
		"key `prefix` of settings that the role may write and publish; may be repeated")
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
