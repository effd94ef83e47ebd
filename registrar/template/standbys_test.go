package template

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/registrytest"
)

func TestStandbyIsRenderedOnlyIfTheQueryOmitsItsPrimary(t *testing.T) {
	const text = listWeb + `[{{range service "web|passing,warning"}}{{.ID}}{{end}}]` +
		`[{{range service "web|any"}}{{.ID}}{{end}}]`
	inBubble(t, text, func(r *rig) {
		r.register("web1", 0, up)
		key, value := registrytest.Registered(registry.Instance{
			NS: "default", Svc: "web", ID: "web2", Node: "h2", Priority: 20,
			Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.8", Port: 80}},
		})
		r.put(key, string(value))
		r.start()
		r.expect("[web1][web1][web1web2]", "current")
		golden.Write(r.T, r.client, "health web/web1 WARNING")
		r.expect("[web2][web1][web1web2]", "current")
	})
}
