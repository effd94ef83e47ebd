package ctl

import (
	"fmt"
	"testing"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestServiceSetKeepsTheOtherMetadata(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	for _, step := range []struct{ flags, want string }{
		{"--meta team=shop", "map[team:shop]"},
		{"--meta tier=1", "map[team:shop tier:1]"},
		{"--dns-ttl 5", "map[team:shop tier:1]"},
		{"--meta team= --dry-run", "map[team:shop tier:1]"},
		{"--meta team=,tier=2", "map[tier:2]"},
		{"--meta tier=", "map[]"},
	} {
		f.run("service set pay "+step.flags, 0)
		kv, _ := must.Have(f.client.Get(t.Context(), registry.ServiceKey("default", "pay")))(t).First()
		stored := must.Have(registry.DecodeService("default", "pay", kv.Value))(t)
		if got := fmt.Sprint(stored.Meta); got != step.want {
			t.Errorf("after %s: got %s, want %s", step.flags, got, step.want)
		}
	}
}
