package catalog

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestAnOutageDoesNotExcuseAGenuineFailure(t *testing.T) {
	failing := map[string]registry.Status{"http": registry.StatusCritical}
	stored := &registry.Health{Status: registry.StatusCritical, Checks: failing, Mistyped: []string{"http"}}
	for genuine, want := range map[string]bool{"other": true, "http": false} {
		o := Observation{Checks: failing, Decided: true, Genuine: []string{genuine}}
		if got := o.amendHealth(stored, false).FailsByMistake(); got != want {
			t.Errorf("with a genuine failure of %s, FailsByMistake is %t", genuine, got)
		}
	}
}

func TestMistypedChecksGetTrafficOnlyIfNothingElseCan(t *testing.T) {
	// Beside the letters of fleet, m is a mistyped check, i a starting instance and v an operator's drain.
	for _, c := range []struct {
		name, fleet, want string
		policy            registry.Service
	}{
		{name: "everywhere", fleet: "cm cm cm", want: "+++"},
		{name: "beside real failures", fleet: "cm c ce", want: "+--"},
		{name: "beside a healthy instance", fleet: "cm cm p", want: "--+"},
		{name: "beside a healthy standby", fleet: "cm pb", want: "-+"},
		{name: "on a standby too", fleet: "cm cmb", want: "+-"},
		{name: "on new instances", fleet: "cmi ci", want: "+-"},
		{name: "drained", fleet: "cm cmd cmv cmiv", want: "+---"},
		{name: "on a silent host", fleet: "cm cm cms cmis", want: "++--"},
		{name: "with an external name", fleet: "cm", want: "-", policy: registry.Service{ExternalName: "example.com"}},
		{name: "under a threshold", fleet: "cm c", want: "++", policy: registry.Service{ProtectThreshold: 0.1}},
	} {
		records := fleet(c.fleet)
		for k, word := range strings.Fields(c.fleet) {
			r := &records[k]
			r.Health.Checks = map[string]registry.Status{"http": r.Health.Status}
			if strings.Contains(word, "m") {
				r.Health.Mistyped = []string{"http"}
			}
			if strings.Contains(word, "i") {
				r.Instance.State = registry.StateStarting
			}
			if strings.Contains(word, "v") {
				r.Override = &registry.Override{Admin: registry.AdminDrain}
			}
		}
		c.policy.NS, c.policy.Name = "default", "web"
		route := FromRecords(1, records).WithPolicy(c.policy).Route("default", "web", everyInstance)
		if got := traffic(route.Whole.Service, everyInstance); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}
