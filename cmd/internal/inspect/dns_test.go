package inspect

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

type fixedCatalog struct{ snap *catalog.Snapshot }

func (f fixedCatalog) Snapshot() *catalog.Snapshot { return f.snap }
func (fixedCatalog) Staleness() time.Duration      { return 0 }

func TestDNSShowsOnlyWhatTheCallerMayRead(t *testing.T) {
	slot.Parallel(t)
	instance := func(svc, addr string) registry.Instance {
		return registry.Instance{
			NS: "default", Svc: svc, ID: "a", Endpoints: []registry.Endpoint{{Addr: addr, Port: 80}},
		}
	}
	instances := []registry.Instance{
		instance("web", "10.0.0.1"), instance("vault", "10.0.0.99"), instance("spy", "vault.svc.muster.internal"),
	}
	instances = append(instances, instance("guess", "none.svc.muster.internal"))
	policy := registry.Service{NS: "default", Name: "outside", ExternalName: "hidden.example"}
	names := must.Get(dnsserver.Open(t.Context(), dnsserver.Config{
		Listen: "127.0.0.1:0", Source: fixedCatalog{catalog.NewSnapshot(7, instances...).WithPolicy(policy)},
	}))
	defer names.Close()
	m := startMember(t, func(cfg *server.Config) {
		cfg.Background[len(cfg.Background)-1] = func(ctx context.Context, local server.InProcess) error {
			return serveWithCatalog(ctx, local, Config{DNS: func() *dnsserver.Server { return names }})
		}
	})
	for _, in := range instances {
		m.put(in.Ref().InstanceKey(), string(in.Encode()))
	}
	m.put(registry.ServiceKey(policy.NS, policy.Name), string(policy.Encode()))
	grant := func(svc string) string { return registry.Ref{NS: "default", Svc: svc}.InstanceKey() }
	root, ann := m.enableUsers(grant("web"), grant("spy"), grant("outside"), grant("guess"))
	for _, c := range []struct {
		service, text string
		forAnn        bool
	}{
		{"web", "web.default.svc.muster.internal.\t5\tIN\tA\t10.0.0.1", true},
		{"web", "80 a.web.default.svc.muster.internal.", true},
		{"web", "a.web.default.svc.muster.internal.\t5\tIN\tA\t10.0.0.1", true},
		{"spy", "CNAME\tvault.svc.muster.internal.", true},
		{"spy", "10.0.0.99", false},
		{"guess", "NXDOMAIN", false},
		{"outside", "hidden.example", false},
	} {
		for caller, want := range map[*member]bool{root: true, ann: c.forAnn} {
			var lines []string
			for _, a := range get[dnsAnswers](caller, "dns?service="+c.service).Answers {
				lines = slices.Concat(lines, a.Records, a.Additional, []string{a.Rcode})
			}
			if strings.Contains(strings.Join(lines, "\n"), c.text) != want {
				t.Errorf("%s resolves %s: got %q; want %q shown: %t", caller.user, c.service, lines, c.text, want)
			}
		}
	}
}
