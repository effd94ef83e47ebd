package clients

import (
	"strings"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// mistype returns a situation's preparation, which gives local instances the health that a registrar
// stores for a mistyped check.
func mistype(letters string) func(*lookupSite, string) {
	health := registry.Health{
		Status: registry.StatusCritical, Checks: map[string]registry.Status{"http": registry.StatusCritical},
		Reason: "http: 404", Mistyped: []string{"http"},
	}
	return func(s *lookupSite, service string) {
		for letter := range strings.FieldsSeq(letters) {
			ref := registry.Ref{NS: registry.DefaultNamespace, Svc: service, ID: letter}
			harness.MustCtl(s.T, s.us.Client, "put", ref.HealthKey(), string(health.Encode()))
		}
	}
}
