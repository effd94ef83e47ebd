package consul

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// inBothScopes runs a test with a catalog that copies the registry, and with one that follows topics.
func inBothScopes(t *testing.T, test func(*rig)) {
	t.Parallel()
	for name, scope := range map[string]catalog.Scope{"all": catalog.FollowAll, "used": catalog.FollowUsed} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				r.stop()
				r.follow = scope
				r.start()
				test(r)
			})
		})
	}
}

// storedStatus returns the status that any reader derives from the stored keys of an instance.
func (r *rig) storedStatus(svc, id string) registry.Status {
	r.Helper()
	ref := registry.Ref{NS: "default", Svc: svc, ID: id}
	rec := must.Get(registry.New(registry.Config{Store: r.direct}).Fetch(r.Context(), ref))[ref]
	if rec.Rev == 0 {
		r.Fatalf("%s is not stored", ref)
	}
	return registry.Effective(&rec.Instance, rec.Health, nil, false)
}

func (r *rig) storeRevision() int64 { return must.Get(r.direct.Get(r.Context(), "a")).Header.Revision }

func TestNodeCheckCountsForAllServices(t *testing.T) {
	inBothScopes(t, func(r *rig) {
		r.register("web", "")
		r.do(`PUT agent/service/register {"Name":"plain","Port":81}`).is(200)
		blocked := r.watch("health/service/plain?passing&")
		r.do(`PUT agent/check/register {"Name":"Disk space","TTL":"1m"}`).is(200)
		r.woken(blocked).is(200, "=[]")
		r.do("GET health/service/web").is(200, `"CheckID":"Disk space"`, `"Status":"critical","Notes":"","Output":"","ServiceID":""`, "!node:", "!_ready")
		r.do("GET health/checks/web").is(200, "!Disk", "!critical")
		r.do("GET agent/health/service/name/web").is(503, "Disk space")
		if web, plain := r.storedStatus("web", "h1-web"), r.storedStatus("plain", "h1-plain"); web.Serving() || plain.Serving() {
			r.Errorf("the services are %v and %v", web, plain)
		}
		r.do("PUT agent/check/warn/Disk%20space?note=91%25").is(200)
		r.do("GET agent/checks").is(200, `"Disk space":{"Node":"h1"`, `"Status":"warning"`, `"Output":"91%"`, `"Type":"ttl"`)
		r.do("GET health/state/warning").is(200, "Disk space")
		r.do("PUT agent/check/pass/Disk%20space").is(200)
		r.do("GET health/service/plain?passing").is(200, `"ID":"plain"`)
		r.pass(61 * time.Second)
		r.do("GET health/service/plain?passing").is(200, "=[]")
		r.do("PUT agent/check/deregister/Disk%20space").is(200)
		r.do("GET health/service/plain?passing").is(200, `"ID":"plain"`, "!Disk")
		r.do("PUT agent/check/pass/Disk%20space").is(404)
	})
}

func TestNodeCheckSurvivesARestart(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.do(`PUT agent/check/register {"ID":"ok","Name":"ok","TTL":"1m"}`).is(200)
		r.do("PUT agent/check/pass/ok").is(200)
		r.pass(30 * time.Second)
		r.stop()
		r.start()
		r.do("GET health/service/web?passing").is(200, `"CheckID":"ok"`)
		r.pass(31 * time.Second)
		r.do("GET health/service/web?passing").is(200, "=[]")

		// A saved check that has become invalid is reported, and can be removed.
		r.stop()
		saved := `{"version":1,"checks":{"far":{"check":{"Name":"far","TCP":"192.0.2.9:1"}}}}`
		if err := os.WriteFile(filepath.Join(r.dir, nodeChecksFile), []byte(saved), 0o600); err != nil {
			r.Fatal(err)
		}
		r.start()
		if problems := r.api.Load().Problems(); len(problems) != 1 || !strings.Contains(problems[0], `"far" was not restored`) {
			r.Errorf("problems: %q", problems)
		}
		r.do("PUT agent/check/deregister/far").is(200)
		if problems := r.api.Load().Problems(); len(problems) > 0 {
			r.Errorf("problems: %q", problems)
		}
	})
}

func TestNodeChecksAreGuarded(t *testing.T) {
	inBubble(t, func(r *rig) {
		const register, token = "PUT agent/check/register ", "X-Consul-Token"
		r.register("web", "")
		r.do(register+`{"Name":"c","TTL":"1h"}`, token, "default/web").is(403)
		r.do(register+`{"Name":"c","TTL":"1h","Status":"passing"}`, token, "node/h1").is(200)
		r.do("PUT agent/check/fail/c", token, "default/web").is(403)
		r.do("PUT agent/check/deregister/c", token, "default/web").is(403)
		r.do("PUT agent/maintenance?enable=true", token, "default/web").is(403)
		r.do("GET agent/checks", token, "default/web").is(200, "service:web", `!"c"`)
		r.do(register + `{"Name":"x","TCP":"192.0.2.9:1"}`).is(403)
		r.do(register + `{"Name":"x","Args":["true"]}`).is(403)
		r.do(register+`{"Name":"serfHealth","TTL":"1h"}`).is(400, "built-in")
		r.do(register+`{"Name":"service:web","TTL":"1h"}`).is(400, "belongs to a service")
		r.do(register+`{"ID":"c","Name":"c","ServiceID":"web","TTL":"1h"}`).is(400, "a check of the node")
		r.do(`PUT agent/service/register {"Name":"db","Check":{"CheckID":"c","TTL":"1h"}}`).is(400, "a check of the node")
		r.do(register+`{"Name":"http://u:secret@a/","TTL":"1h"}`).is(400, "!secret")

		fromFile := registrar.NodeCheckConfig{ID: "file", Check: registrar.CheckConfig{TTL: time.Hour}}
		if err := r.cfg.Registrar.SetNodeChecks("dir", []registrar.NodeCheckConfig{fromFile}); err != nil {
			r.Fatal(err)
		}
		r.do(register+`{"Name":"file","TTL":"1h"}`).is(400, "already defined")
		r.do("PUT agent/check/deregister/file").is(400, `"dir"`)
		r.do("PUT agent/check/pass/file").is(200)
		r.do("GET health/service/web?passing").is(200, `"CheckID":"file"`)
	})
}

func TestNodeMaintenanceIsTheHostsMaintenance(t *testing.T) {
	inBothScopes(t, func(r *rig) {
		r.write(`key node/h1 {"v":1,"addr":"10.0.0.1"}`)
		r.do("PUT agent/maintenance").is(400, "Missing value for enable")
		health := r.watch("health/node/h1?")
		r.do("PUT agent/maintenance?enable=true&reason=kernel").is(200)
		r.woken(health).is(200, `"CheckID":"_node_maintenance"`, `"Notes":"kernel"`)
		r.do("PUT agent/maintenance?enable=true&reason=other").is(200)
		r.register("web", "")
		r.do("GET agent/checks").is(200, `"_node_maintenance":{`, "kernel", "!other")
		r.do("GET health/service/web").is(200, "_node_maintenance", "!_service_maintenance", "!_ready")
		r.do("GET health/service/web?passing").is(200, "=[]")
		r.do("GET agent/health/service/id/web").is(503, `"AggregatedStatus":"maintenance"`)
		r.do("PUT agent/check/deregister/_node_maintenance").is(200)
		r.do("GET health/service/web?passing").is(200, `"ID":"web"`, "!maintenance")

		must.Get(registry.SetNodeOverride(
			r.Context(), r.direct, "h1", registry.Override{Admin: registry.AdminDrain}, time.Hour,
		))
		r.do("PUT agent/maintenance?enable=false").is(200)
		r.do("GET health/service/web?passing").is(200, "=[]") // the operator's drain goes on

		// The drain outlasts a maintenance, and still ends on time.
		r.do("PUT agent/maintenance?enable=true").is(200)
		r.do("GET health/service/web").is(200, "_node_maintenance")
		r.pass(30 * time.Minute)
		r.do("PUT agent/maintenance?enable=false").is(200)
		r.do("GET health/service/web?passing").is(200, "=[]")
		r.do("PUT agent/maintenance?enable=true").is(200)
		r.pass(31 * time.Minute)
		r.do("PUT agent/maintenance?enable=false").is(200)
		r.do("GET agent/checks").is(200, "!_node_maintenance")
		if left := must.Get(r.direct.Get(r.Context(), registry.NodeOverrideKey("h1"))).KVs; len(left) > 0 {
			r.Errorf("the override remains: %s", left[0].Value)
		}
	})
}

func TestDeregisteringItsCheckEndsAServicesMaintenance(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.do("PUT agent/service/maintenance/web?enable=true").is(200)
		r.do("PUT agent/check/deregister/_service_maintenance:web", "X-Consul-Token", "default/db").is(403)
		r.do("PUT agent/check/deregister/_service_maintenance:web").is(200)
		r.do("GET health/service/web?passing").is(200, `"ID":"web"`)
	})
}

func TestNodeDetailsReachEveryRoute(t *testing.T) {
	inBothScopes(t, func(r *rig) {
		label := registry.Label("Web1.example.com")
		record := func(rack string) {
			d := &hostrecord.Details{Name: "Web1.example.com", Meta: map[string]string{"rack": rack}, Checks: []hostrecord.Check{{ID: "disk", Status: "warning"}}}
			r.write("key node/" + label + " " + string(hostrecord.Encode(hostrecord.Address{Addr: "10.0.0.2", Details: d})))
		}
		record("r1")
		r.write("inst db/a 10.0.0.7:5432 node="+label, `key node/h3 {"v":1,"addr":"10.0.0.3","lost":true,"details":{"name":"h4"}}`)
		db := r.watch("health/service/db?")
		record("r2")
		r.woken(db).is(200, `"Node":"Web1.example.com"`, `"rack":"r2"`)
		for _, name := range []string{"web1.EXAMPLE.com", label} {
			r.do("GET catalog/node/"+name).is(200, `"Node":"Web1.example.com"`, `"Service":"db"`)
			r.do("GET catalog/node-services/"+name).is(200, `"Services":[{"ID":"a"`)
			r.do("GET health/node/"+name).is(200, `"Node":"Web1.example.com","CheckID":"disk"`, "serfHealth")
		}
		r.do("GET catalog/node-services/none").is(200, `={"Node":null,"Services":null}`)
		r.do("GET catalog/node-services/h3").is(200, `"Services":[]`)
		r.do(`PUT catalog/register {"Node":"ext","Address":"192.0.2.1","Check":{"CheckID":"serfHealth","Status":"passing"}}`).is(200)
		r.do("GET catalog/nodes?node-meta=rack:r2").is(200, "Web1", "!h3")
		r.do("GET agent/members").is(200, `"Name":"Web1.example.com","Addr":"10.0.0.2"`, `"Status":1`, `"Name":"h3"`, `"Status":4`, "!h4", "!ext")
		r.do("GET agent/members?wan=1").is(200, "=[]")
	})
}

func TestExternalServicesAreStoredWithoutALease(t *testing.T) {
	inBothScopes(t, func(r *rig) {
		const register, deregister = `PUT catalog/register {"Node":"Ext.1",`, `PUT catalog/deregister {"Node":"ext.1"`
		id := registry.LocalID(registry.Label("ext.1"), "pg")
		full := register + `"Address":"db.example.org","NodeMeta":{"external-node":"true"},"Service":{"ID":"pg","Service":"db","Port":5432,"Tags":["a"],` +
			`"Proxy":{"MeshGateway":{},"Expose":{}},"CreateIndex":7},"Check":{"Name":"Ping","ServiceID":"pg","Status":"passing","Output":"fine","Definition":{"TCP":"a:1"}}}`
		r.do(full).is(200, "=true")
		r.do("GET health/service/db?passing").is(200, `"ID":"","Node":"Ext.1","Address":"db.example.org"`, `"external-node":"true"`,
			`"Tags":["a"],"Address":""`, `"CheckID":"Ping"`, `"Output":"fine"`, `"Type":"tcp"`, "!serfHealth")
		before := r.storeRevision()
		r.do(full).is(200)
		if r.storeRevision() != before {
			r.Error("an unchanged registration was written again")
		}

		r.do(register + `"Address":"192.0.2.1","Service":{"Service":"api","Address":"192.0.2.7"},"Check":{"CheckID":"up"}}`).is(200)
		r.do("GET health/node/ext.1").is(200, `"CheckID":"up","Name":"","Status":"critical"`, "Ping")
		r.do("GET catalog/node/ext.1").is(200, `"pg":`, `"api":`, "!external-node", "!db.example.org")
		if body := r.do("GET health/node/ext.1").Body.String(); strings.Index(body, `"Ping"`) > strings.Index(body, `"up"`) {
			r.Errorf("the checks are not sorted by ID: %s", body)
		}
		if status := r.storedStatus("db", id); status != registry.StatusCritical {
			r.Errorf("with a critical node check, the service is %v", status)
		}
		snap := must.Get(r.cfg.Catalog.Require(r.Context(), catalog.NodeTopic("", registry.Label("ext.1"))))
		for check, want := range map[string]string{"up": "CRITICAL true", "Ping": "PASSING true", "serfHealth": "CRITICAL false", "service": "CRITICAL false"} {
			if status, exists := consulnode.CheckStatus(snap, "Ext.1", check); fmt.Sprint(status, exists) != want {
				r.Errorf("check %s: got %v %v, want %s", check, status, exists, want)
			}
		}

		r.do(register + `"SkipNodeUpdate":true,"Service":{"ID":"pg","Service":"renamed"},"Check":{"CheckID":"up","Status":"passing"}}`).is(200)
		r.do("GET health/service/db").is(200, "=[]")
		r.do("GET health/service/renamed?passing").is(200, "192.0.2.1", "Ping")
		r.do(deregister + `,"CheckID":"up"}`).is(200)
		r.do(deregister + `,"ServiceID":"pg"}`).is(200)
		r.do("GET health/node/ext.1").is(200, "=[]")
		r.do("GET catalog/node/ext.1").is(200, `"api":`, "!pg", "!lan_ipv4")
		r.do(deregister+"}").is(200, "=true")
		r.do(deregister+"}").is(200, "=true")
		if left := must.Get(r.direct.Get(r.Context(), registry.Prefix, sdk.WithPrefix())).KVs; len(left) > 0 {
			r.Errorf("keys remain: %v", left)
		}
	})
}

func TestCatalogWritesAreRefusedWithoutEffect(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write(`key node/h2 {"v":1,"addr":"10.0.0.2"}`, "inst db/a 10.0.0.7:5432 node=h3")
		r.do(`PUT catalog/register {"Node":"a-b","Address":"192.0.2.1","Service":{"Service":"s","ID":"c"}}`).is(200)
		before := r.storeRevision()
		const node = `{"Node":"a","Address":"192.0.2.1",`
		for body, want := range map[string]string{
			`{"Node":"h1","Address":"192.0.2.1"}`:                "belongs to an agent",
			`{"Node":"h2","Address":"192.0.2.1"}`:                "belongs to an agent",
			`{"Node":"h3","Address":"192.0.2.1"}`:                "belongs to an agent",
			`{"Node":"a"}`:                                       "Must provide address",
			`{"Node":"a","Address":"a b"}`:                       "neither an IP address",
			node + `"ID":"x"}`:                                   "Bad node ID",
			node + `"Bogus":1}`:                                  "Bogus",
			node + `"Service":{"ID":"s"}}`:                       "service name",
			node + `"Service":{"Service":"s","Address":"a\tb"}}`: "control characters",
			node + `"Service":{"Service":"s","Kind":"mesh-gw"}}`: "Kind",
			node + `"Service":{"Service":"s","ID":"b-c"}}`:       "another node",
			node + `"Check":{"Name":"c","ServiceID":"none"}}`:    "Missing service",
			node + `"Check":{"Name":"c","Status":"fine"}}`:       "invalid status",
			node + `"Check":{"Name":"c","Node":"another-node"}}`: "does not match",
		} {
			r.do("PUT catalog/register "+body).is(400, want)
		}
		r.do("PUT catalog/register "+node+`"Service":{"Service":"s"},"Checks":[{"Name":"service:s:disk","ServiceID":"s"},{"Name":"disk","ServiceID":"s"}]}`).is(400, "too similar")
		r.do("PUT catalog/register "+node+`"Datacenter":"far"}`).is(500, "No path to datacenter")
		r.do("PUT catalog/register "+node+`"ID":""}`, "X-Consul-Token", "node/b").is(403)
		r.do(`PUT catalog/deregister {"Node":"h2"}`).is(400, "node forget h2")
		r.do(`PUT catalog/deregister {"Node":"h3","ServiceID":"a"}`).is(400)
		if r.storeRevision() != before {
			r.Error("a refused request has written to the store")
		}

		// An agent takes the name of the external node.
		r.write(`key node/a-b {"v":1,"addr":"10.0.0.9"}`)
		r.do(`PUT catalog/deregister {"Node":"a-b","CheckID":"c"}`).is(400, "specify the ServiceID")
		r.do(`PUT catalog/deregister {"Node":"a-b","ServiceID":"c"}`).is(200)
		r.do("GET catalog/node/a-b").is(200, "10.0.0.9", `"Services":{}`)
	})
}

func TestNodeCheckReachesServicesThatTwoAgentsRegisterAtOnce(t *testing.T) {
	inBubble(t, func(r *rig) {
		const services = maxCatalogBatch + 2
		other := &rig{T: r.T, cfg: r.cfg, dir: r.TempDir()}
		other.cfg.File = ""
		other.start()
		defer other.stop()
		var wg sync.WaitGroup
		for i := range services {
			wg.Go(func() {
				check := ""
				if i == services/2 {
					check = `,"Check":{"Name":"down"}`
				}
				[]*rig{r, other}[i%2].do(fmt.Sprintf(`PUT catalog/register {"Node":"e","Address":"192.0.2.1","Service":{"Service":"s","ID":"s%d"}%s}`, i, check)).is(200)
			})
		}
		wg.Wait()
		r.do("GET health/service/s?consistent&passing").is(200, "=[]")
		r.do(`PUT catalog/deregister {"Node":"e","CheckID":"down"}`).is(200)
		if n := strings.Count(r.do("GET health/service/s?passing").Body.String(), `"Service":"s"`); n != services {
			r.Errorf("%d services pass, want %d", n, services)
		}
		r.do(`PUT catalog/deregister {"Node":"e"}`).is(200)
		r.do("GET catalog/nodes").is(200, "=[]")
	})
}
