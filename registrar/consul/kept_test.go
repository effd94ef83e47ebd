package consul

import (
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestDisplacedInstanceLeavesTheLookupsThatItsReplacementMatches(t *testing.T) {
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	old := registry.Instance{
		NS: "default", Svc: "db", ID: "old", Node: "h8", Tags: []string{"primary", "v1"},
		Meta:      map[string]string{"env": "prod", "shard": "a"},
		Locality:  registry.Locality{Zone: "z1", Labels: map[string]string{"disk": "ssd"}},
		Endpoints: []registry.Endpoint{{Addr: "127.0.0.1", Port: uint32(listener.Addr().(*net.TCPAddr).Port)}},
	}
	old.Normalize()
	next := old
	next.ID, next.Node, next.Tags, next.Locality.Zone = "next", "h9", []string{"primary", "v2"}, "z2"
	next.Meta = map[string]string{"env": "prod", "shard": "b"}
	record := kept.Record{
		Instance: old, Displaced: true, Replacements: []kept.Replacement{kept.NewReplacement(&old, &next)},
	}
	filter := func(expression string) string { return "filter=" + url.QueryEscape(expression) }

	inBubble(t, func(r *rig) {
		// Only the readers of a cluster on loopback probe loopback addresses.
		const local = "127.0.0.1:1"
		r.network.Set(local, r.member)
		client := must.Get(sdk.Open(r.Context(), sdk.Config{Endpoints: []string{local}, Dial: r.network.Dial}))
		r.Cleanup(func() { client.Close() })
		r.cfg.Client = client

		must.Get(r.direct.Put(r.Context(), kept.Key(old.Ref()), record.Encode()))
		for _, scope := range []catalog.Scope{r.follow, catalog.FollowUsed} {
			r.stop()
			r.follow, r.probe = scope, catalog.ProbeAll
			r.start()
			for range 3 { // the first lookups start the probe
				r.do("GET health/service/db?tag=v1")
				r.pass(time.Second)
			}
			for query, want := range map[string]bool{
				"":                                 false,
				"tag=primary":                      false,
				"tag=v1":                           true,
				"tag=primary&tag=v1":               true,
				"tag=primary&node-meta=disk:ssd":   false,
				"tag=primary&node-meta=zone:z1":    true,
				filter("primary in Service.Tags"):  false,
				filter("v1 in Service.Tags"):       true,
				filter("Service.Meta.env == prod"): false,
				"tag=primary&" + filter("Service.Meta.env == prod"): false,
				"tag=primary&" + filter("Service.Meta.shard == a"):  true,
				"tag=primary&" + filter("v2 not in Service.Tags"):   true,
			} {
				body := r.do("GET health/service/db?passing&" + query).is(200).Body.String()
				if got := strings.Contains(body, `"old"`); got != want {
					r.Errorf("scope %v, %s: found is %t, want %t", scope, query, got, want)
				}
			}
		}
	})
}
