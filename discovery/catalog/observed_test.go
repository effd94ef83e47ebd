package catalog

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestCatalogFollowsTheChecksOfItsHost(t *testing.T) {
	const pass, fail = registry.StatusPassing, registry.StatusCritical
	web := ServiceName{registry.DefaultNamespace, "web"}
	for _, c := range []struct {
		name, fleet, want string
		observed          registry.Status // of the first instance
		flags             string
	}{
		{"a failure", "p p", "-+", fail, ""},
		{"a recovery", "c p", "++", pass, ""},
		{"a first success", "c p", "++", pass, "starting"},
		{"a failed start", "c p", "-+", fail, "starting"},
		{"a recovery under an operator's drain", "c p", "-+", pass, "overridden"},
		{"a recovery under the host's drain", "cd p", "-+", pass, ""},
		{"a new drain of the host", "p p", "-+", pass, "draining"},
		{"the last instance fails", "p c", "+-", fail, ""},
		{"the last instance crashes", "p c", "--", fail, "crashed"},
		{"the last instance fails beside an external name", "p", "-", fail, "external"},
		{"a mistyped check", "c", "+", fail, "mistyped"},
		{"a crash behind a mistyped check", "c", "-", fail, "mistyped crashed"},
		{"another host has the ID", "p p", "++", fail, "namesake"},
	} {
		has := func(flag string) bool { return strings.Contains(c.flags, flag) }
		records := fleet(c.fleet)
		own := &records[0]
		own.Health.Checks = map[string]registry.Status{"http": own.Health.Status}
		o := Observation{
			Instance: own.Instance, Checks: map[string]registry.Status{"http": c.observed},
			Decided: true, Conclusive: has("crashed"),
		}
		if o.Conclusive {
			o.Genuine = []string{"http"}
		}
		policy := registry.Service{NS: web.NS, Name: web.Name}
		switch {
		case has("starting"):
			own.Instance.State = registry.StateStarting
		case has("overridden"):
			own.Override = &registry.Override{Admin: registry.AdminDrain}
		case has("draining"):
			o.Instance.State = registry.StateDraining
		case has("external"):
			policy.ExternalName = "example.com"
		case has("mistyped"):
			own.Health.Mistyped = []string{"http"}
		case has("namesake"):
			o.Instance.Node = "other"
		}
		var reported []ServiceName
		cat := newCatalog(Config{OnChange: func(ch Change) { reported = ch.Services }})
		cat.publish(Change{New: FromRecords(5, records).WithPolicy(policy)})
		stored := traffic(cat.Snapshot().Service("", "web"), everyInstance)

		cat.Observe([]Observation{o})
		s := cat.Snapshot()
		listed := slices.Collect(s.Services(""))[0]
		if got := traffic(s.Lookup("", "web"), everyInstance); got != c.want || traffic(listed, everyInstance) != got {
			t.Errorf("%s: lookups get %s, and lists %s, want %s", c.name, got, traffic(listed, everyInstance), c.want)
		}
		if stored != c.want && !slices.Contains(reported, web) {
			t.Errorf("%s: the change was not reported", c.name)
		}
		if i := s.Node("h0")[0]; c.observed == fail && !has("namesake") && i.Status == pass {
			t.Errorf("%s: the node's instance is passing", c.name)
		}

		cat.Observe(nil)
		if got := traffic(cat.Snapshot().Lookup("", "web"), everyInstance); got != stored {
			t.Errorf("%s: after the outage, lookups get %s, want %s", c.name, got, stored)
		}
	}
}
