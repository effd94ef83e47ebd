package consul

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestARegistrationReadsBackAsGiven(t *testing.T) {
	for _, follow := range []catalog.Scope{catalog.FollowAll, catalog.FollowUsed} {
		t.Run(fmt.Sprint(follow), func(t *testing.T) {
			inBubble(t, func(r *rig) {
				r.stop()
				r.follow = follow
				r.start()
				r.do(`PUT agent/service/register {"Name":"web","Port":80,"Tags":["b","","a","b"],"EnableTagOverride":true,
					"Checks":[{"CheckID":"Z z","Name":"last","Notes":"n","TTL":"1h"},{"TTL":"1h"}]}`).is(200)
				r.do(`PUT agent/service/register {"Name":"db","Address":"10.0.0.1","Port":81,"Weights":{"Passing":1,"Warning":5}}`).is(200)
				r.do("PUT agent/check/pass/Z%20z?note=fine").is(200)
				verify := func() {
					for _, path := range []string{"agent/services", "agent/service/web", "agent/health/service/id/web", "agent/health/service/name/web"} {
						r.do("GET "+path).is(map[bool]int{false: 200, true: 503}[strings.Contains(path, "health")],
							`"Tags":["b","","a","b"],"Address":""`, `"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":true`, "!Proxy")
					}
					r.do("GET catalog/service/web").is(200, `"ServiceAddress":"","ServiceTags":["b","","a","b"]`, `"ServiceEnableTagOverride":true`, `"Passing":100,"Warning":10`)
					for _, path := range []string{"agent/checks", "health/service/web", "health/state/any"} {
						r.do("GET "+path).is(200, `"Type":"ttl"`, `"CheckID":"Z z","Name":"last","Status":"passing","Notes":"n","Output":"fine"`,
							`"CheckID":"service:web:2","Name":"Service 'web' check","Status":"critical","Notes":"","Output":""`)
					}
					for _, path := range []string{"agent/service/db", "health/service/db"} {
						r.do("GET "+path).is(200, `"Passing":1,"Warning":5`, `"wan_ipv4":{"Address":"10.0.0.1","Port":81}`)
					}
				}
				verify()
				r.stop()
				r.start()
				verify()
			})
		})
	}
}

func TestRegistrationsThatConsulTakes(t *testing.T) {
	inBubble(t, func(r *rig) {
		long, many := strings.Repeat("x", 3000), strings.Repeat(`"t",`, 200)
		for fields, shown := range map[string]string{
			`"Tags":[` + many + `"` + long + `"]`:    long,
			`"Address":"shop_web_1","Port":80`:       `"Address":"shop_web_1"`,
			`"SocketPath":"/run/a.sock"`:             `"SocketPath":"/run/a.sock"`,
			`"Kind":"typical","Partition":"default"`: `"ID":"a"`,
			`"Checks":[{"CheckID":"c","TTL":"1h"},{"CheckID":"c","TTL":"1h","Notes":"second","Shell":"sh"}]`: "second",
		} {
			r.do(`PUT agent/service/register?replace-existing-checks {"Name":"a",` + fields + "}").is(200)
			r.do("GET health/service/a").is(200, shown)
		}
		for fields, reason := range map[string]string{
			`"Tags":["` + strings.Repeat(long, 22) + `"]`:                     "tags",
			`"Check":{"TTL":"1h","Notes":"` + strings.Repeat(long, 22) + `"}`: "notes",
			`"Address":"a_b\t"`:                       "control characters",
			`"SocketPath":"/a","Port":1`:              "socket_path",
			`"Connect":{"SidecarService":{}}`:         `"Connect" is not supported: Muster has no service mesh`,
			`"Kind":"mesh-gateway"`:                   `"Kind" is not supported`,
			`"Check":{"H2PING":"127.0.0.1:1"}`:        `"H2PING" is not supported`,
			`"Check":{"AliasNode":"h2"}`:              `"AliasNode" is not supported`,
			`"Check":{"TTL":"1h","OutputMaxSize":-1}`: "output_max_size",
		} {
			r.do(`PUT agent/service/register {"Name":"b",`+fields+"}").is(400, reason)
		}
	})
}

func TestChangingTextsOfReportsCostFewWritesAndWakeNobody(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"web","Check":{"TTL":"1h","OutputMaxSize":5}}`).is(200)
		r.do("PUT agent/check/pass/service:web?note=0123456789").is(200)
		r.do("GET health/checks/web").is(200, `"01234 ... (captured 5 of 10 bytes)"`)
		query, before := r.watch("health/service/web?wait=10m&"), must.Get(r.cfg.Revision(r.Context()))
		for i := range 10 {
			r.do(fmt.Sprint("PUT agent/check/pass/service:web?note=n", i)).is(200)
			r.pass(3 * time.Second)
		}
		r.do("GET agent/checks").is(200, `"n9"`)
		r.pass(5 * time.Minute)
		r.do("GET health/checks/web").is(200, `"n9"`)
		r.blocked(query)
		if writes := must.Get(r.cfg.Revision(r.Context())) - before; writes > 2 {
			r.Errorf("10 texts caused %d writes", writes)
		}
		r.do("PUT agent/check/warn/service:web").is(200)
		r.woken(query).is(200, `"Status":"warning","Notes":"","Output":""`)
	})
}

func TestATTLDeadlineSurvivesARestart(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"web","Check":{"TTL":"20s","FailuresBeforeCritical":3}}`).is(200)
		r.do("PUT agent/check/pass/service:web?note=fine").is(200)
		r.pass(10 * time.Second)
		r.stop()
		r.start()
		r.do("GET agent/health/service/id/web").is(200, `"fine"`)
		r.pass(11 * time.Second)
		r.do("GET health/checks/web").is(200, `"Status":"critical"`, `"TTL expired (last output before timeout follows): fine"`)

		r.do(`PUT agent/service/register {"Name":"brief","Check":{"TTL":"500ms","Status":"passing"}}`).is(200)
		r.pass(600 * time.Millisecond)
		r.do("GET agent/health/service/id/brief").is(503, `"TTL expired"`)
	})
}

func TestOnlyTheCheckWithALimitDeregistersItsService(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"web","Checks":[{"TTL":"1h","Status":"passing","DeregisterCriticalServiceAfter":"1m"},{"TTL":"1h"}]}`).is(200)
		r.do("PUT agent/check/fail/service:web:2").is(200)
		r.pass(70 * time.Second)
		r.do("GET agent/service/web").is(200)
		r.do("PUT agent/check/fail/service:web:1").is(200)
		r.pass(70 * time.Second)
		r.do("GET agent/service/web").is(404)
	})
}

func TestAServicesHashBlocksUntilItChanges(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		hash := r.do("GET agent/service/web").is(200).Header().Get("X-Consul-ContentHash")
		r.do("GET agent/service/web?wait=3s&hash="+hash).is(200, `"ContentHash":"`+hash+`"`)
		done := make(chan answer, 1)
		go func() { done <- r.do("GET agent/service/web?hash=" + hash) }()
		r.register("db", "")
		r.do("PUT agent/check/fail/service:web").is(200)
		r.blocked(done)
		r.register("web", `,"Tags":["v2"]`)
		r.woken(done).is(200, "v2", "!"+hash)
		r.do("GET agent/service/web", "X-Consul-Token", "/db/").is(404)
		r.do("GET agent/service/register").is(405)
	})
}

func TestLocalHealthHasConsulsStatusCodes(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", `,"ID":"a"`)
		r.register("web", `,"ID":"b"`)
		for _, step := range []struct {
			change, status string
			code           int
		}{
			{"check/pass/service:b", "passing", 200},
			{"check/warn/service:b", "warning", 429},
			{"check/fail/service:b", "critical", 503},
			{"service/maintenance/b?enable=true&reason=disk", "maintenance", 503},
		} {
			r.do("PUT agent/" + step.change).is(200)
			r.do("GET agent/health/service/id/a", "Accept", "text/plain").is(200, "=passing")
			r.do("GET agent/health/service/id/b").is(step.code, `{"AggregatedStatus":"`+step.status)
			r.do("GET agent/health/service/name/web?format=text").is(step.code, "="+step.status)
		}
		r.do("GET health/checks/web").is(200, `"Notes":"disk"`)
		r.do("GET agent/health/service/id/web").is(404, `"Service":null`)
		r.do("GET agent/health/service/name/web", "X-Consul-Token", "/db/").is(404, "=[]")
	})
}

func TestAServiceCannotPoseAsItsNodesHealth(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"web","Checks":[{"CheckID":"serfHealth","TTL":"1h"},
			{"CheckID":"_node_maintenance","TTL":"1h"},{"CheckID":"_service_maintenance:db","TTL":"1h"}]}`).is(200)
		r.do("GET health/state/critical").is(200, `"CheckID":"service:web:serfhealth"`, `!"CheckID":"serfHealth"`, `!"CheckID":"_`)
	})
}

func TestACheckDoesNotShowAnothersOutput(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write(`inst web/a 10.0.0.1:80 {"consul":{"v":1,"checks":{"x":{"type":"tcp"},"y":{"type":"tcp"}}}}`)
		must.Get(r.direct.Put(r.Context(), "/muster/v1/health/default/web/a", []byte(
			`{"status":"CRITICAL","checks":{"x":"CRITICAL","y":"CRITICAL"},"reason":"x: refused"}`,
		)))
		r.pass(time.Second)
		body := r.do("GET health/checks/web").is(200, `"Output":"refused"`).Body.String()
		if strings.Count(body, "refused") != 1 {
			r.Errorf("got %s", body)
		}
	})
}

func TestACheckThatIsDefinedAgainKeepsItsStatus(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"web","Check":{"CheckID":"c","Status":"warning","TTL":"1h"}}`).is(200)
		r.do(`PUT agent/check/register {"Name":"c","ServiceID":"web","TTL":"1h"}`).is(200)
		r.do("GET agent/health/service/id/web").is(429)
		r.pass(2 * time.Second)
		r.do("GET health/checks/web").is(200, `"Name":"c","Status":"warning"`)
	})
}

func TestAgentRoutesShowNamesWithControlCharactersAsGiven(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"Name":"x\ty","ID":"a\tb","Check":{"TTL":"1h"}}`).is(200)
		r.do("GET agent/services").is(200, `{"a\tb":{`, `"Service":"x\ty"`)
		r.do("GET agent/checks").is(200, `"CheckID":"service:a\tb"`, `"ServiceID":"a\tb"`)
		r.do("PUT agent/service/deregister/a%09b").is(200)
	})
}
