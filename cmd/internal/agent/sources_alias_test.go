package agent

import (
	"testing"

	"github.com/musterhq/muster/discovery"
)

func TestAliasTargetFailsProvisionallyOnlyWithoutConfirmedFailures(t *testing.T) {
	checks := map[string]discovery.Status{"a": discovery.StatusCritical, "b": discovery.StatusCritical, "c": discovery.StatusWarning}
	for _, c := range []struct {
		health *discovery.Health
		want   bool
	}{
		{nil, false},
		{&discovery.Health{Checks: checks}, false},
		{&discovery.Health{Checks: checks, Provisional: []string{"a"}}, false},
		{&discovery.Health{Checks: checks, Provisional: []string{"a", "b"}}, true},
	} {
		if got := c.health.FailsProvisionally(); got != c.want {
			t.Errorf("%+v: got %v, want %v", c.health, got, c.want)
		}
	}
}
