package member

import (
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/hub"
)

// undelivered returns the function for httpapi.Config.Owed. For the instance prefix of a service,
// it reports the followers of that service. For any other prefix, it reports watch streams.
func undelivered(local server.InProcess, followers *hub.Hub) func(string) []httpapi.Debt {
	return func(prefix string) (debts []httpapi.Debt) {
		if kind, ref, err := registry.ParseKey(prefix + "id"); err == nil && kind == registry.KindInstance {
			for _, d := range followers.Owed(catalog.ServiceName{NS: ref.NS, Name: ref.Svc}) {
				debts = append(debts, d)
			}
			return debts
		}
		for _, d := range local.Owed(prefix) {
			debts = append(debts, d)
		}
		return debts
	}
}
