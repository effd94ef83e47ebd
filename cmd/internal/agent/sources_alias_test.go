package agent

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestAliasTargetFailsProvisionallyOnlyWithoutConfirmedFailures(t *testing.T) {
	checks := map[string]registry.Status{
		"a": registry.StatusCritical, "b": registry.StatusCritical, "c": registry.StatusWarning,
	}
	for _, c := range []struct {
		health *registry.Health
		want   bool
	}{
		{nil, false},
		{&registry.Health{Checks: checks}, false},
		{&registry.Health{Checks: checks, Provisional: []string{"a"}}, false},
		{&registry.Health{Checks: checks, Provisional: []string{"a", "b"}}, true},
	} {
		if got := c.health.FailsProvisionally(); got != c.want {
			t.Errorf("%+v: got %v, want %v", c.health, got, c.want)
		}
	}
}
