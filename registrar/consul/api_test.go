package consul

import (
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
)

func TestBadRequestsAreRefusedAndChangeNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		const register = "PUT agent/service/register "
		filter := func(s string) string { return "GET health/service/web?filter=" + url.QueryEscape(s) }
		for code, lines := range map[int][]string{
			400: {
				register, register + "null", register + "[]", register + `{"Name":"a","Port":-1}`, register + `{"Name":"a","Kind":"mesh-gateway"}`,
				register + `{"Name":"a","Check":{"TTL":"1s","CheckID":"service:web"}}`, register + `{"Name":"a","Address":"a\nb","Port":1}`,
				`PUT agent/check/register {"TTL":"5s"}`, `PUT agent/check/update/service:web {"Status":"fine"}`,
				"PUT agent/service/maintenance/web", "PUT catalog/register {}", "GET health/service/", "GET health/state/fine",
				"GET catalog/services?index=x", "GET catalog/services?wait=-1s", "GET catalog/services?stale&consistent", "GET catalog/services?peer=a",
				"GET health/service/web?passing=maybe", "GET kv/", "PUT kv/a?acquire=s&cas=0", "PUT kv/a?cas=", "PUT kv/a?cas=%zz", "PUT kv/a?flags=-1",
				"DELETE kv/", "DELETE kv/?recurse=false", "DELETE kv/a?recurse&cas=1", "GET kv/a?filter=x",
				filter("=="), filter("Nothing == 1"), filter("Service.Port is empty"), filter(strings.Repeat("(", 100)),
			},
			403: {
				register + `{"Name":"a","Check":{"Args":["true"]}}`, register + `{"Name":"a","Check":{"Script":"true"}}`,
				`PUT agent/check/register {"Name":"c","ServiceID":"web","ScriptArgs":["true"]}`,
				register + `{"Name":"a","Port":1,"Check":{"TCP":"other.invalid:1"}}`,
			},
			404: {"GET agent/service/unknown", "PUT agent/service/deregister/a", "PUT agent/check/pass/a"},
			405: {"POST kv/a", "GET agent/service/register"},
			413: {"PUT kv/a " + strings.Repeat("x", maxBody+1)},
			500: {"GET catalog/services?dc=mars", "PUT kv/a?dc=mars"},
		} {
			for _, line := range lines {
				r.do(line).is(code)
			}
		}
		must.Get(0, os.MkdirAll(r.cfg.File+".tmp/full", 0o700))
		r.do(register+`{"Name":"a"}`).is(500, "cannot save")
		r.pass(time.Second)
		r.do("GET catalog/services").is(200, `={"web":[]}`)
		r.do("GET kv/?keys").is(200, "=[]")
	})
}

func TestWebPagesAreRefused(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		const line = "GET agent/service/deregister/web"
		r.do(line, "Origin", "null").is(403)
		r.do(line, "Sec-Fetch-Site", "same-site").is(403)
		r.do(line, "Referer", "http://page.invalid/").is(403)
		r.do(line, "User-Agent", "Mozilla/5.0").is(403)
		r.do("GET agent/services", "Host", "rebound.invalid:8500").is(421)
		r.do("GET agent/services", "Host", "[::1]:8500", "Sec-Fetch-Site", "none", "User-Agent", "Mozilla/5.0").is(200, `"web"`)
	})
}

// The test iterates over the routing table, so that it also covers the permissions of new routes.
func TestNoRouteShowsOrChangesAnotherUsersService(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("db", `,"Tags":["secret"]`)
		before := r.do("GET health/service/db").Body.String()
		for _, route := range routes() {
			names := []string{""}
			if strings.HasSuffix(route.path, "/") {
				names = []string{"db", "service:db", "h1", "any"}
			}
			for _, name := range names {
				for _, body := range []string{`{"Name":"db"}`, `{"Name":"web","ID":"db"}`, `{"Status":"critical","Name":"c","ServiceID":"db","TTL":"5s"}`} {
					if route.method == "GET" && !route.alsoGET {
						r.do("GET " + route.path + name) // fills the cache
					}
					a := r.do(route.method + " " + route.path + name + "?enable=true&token=/web/ " + body)
					a.is(a.Code, "!secret")
				}
			}
		}
		r.do("GET health/service/db").is(200, "="+before)

		r.do(`PUT agent/service/register?token=/web/ {"Name":"web","Port":1,"Check":{"TTL":"1h"}}`).is(200)
		r.do("PUT agent/check/pass/service:web?token=/web/").is(200)
		r.do("PUT agent/check/fail/service:web?note=why&token=/web/").is(200)
		r.do("GET health/service/web").is(200, "why")
		r.do("GET health/service/web?token=inst/default/web/").is(200, "critical", "!why")
		waiting := r.watch("health/service/web?token=/web/&")
		r.revoked.Store("/web/", true)
		r.register("web", `,"Tags":["secret"]`)
		r.woken(waiting).is(403)
	})
}

func TestServicesAsClientsRegisterThem(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do(`PUT agent/service/register {"name":"Web_1","id":"host:web:80","port":80,"tags":["V2","b"],"check":{"ttl":"10s","deregister_critical_service_after":"1m"}}`).is(200)
		r.do("GET health/service/web_1?tag=v2&tag=b").is(200, `"ID":"host:web:80","Service":"Web_1"`, `"Status":"critical"`, "!null")
		r.do("GET agent/check/warn/service%3Ahost%3Aweb%3A80").is(200)
		r.do("GET health/service/Web_1?passing").is(200, "=[]")
		r.do("GET health/state/warning").is(200, `"CheckID":"service:host:web:80"`)
		r.do("GET catalog/services?filter="+url.QueryEscape(`"b" in ServiceTags and ServiceMeta.env != "x"`)).is(200, "Web_1")
		r.do("GET health/service/Web_1?filter="+url.QueryEscape(`Checks.Status == warning and not "x" in Checks.ServiceTags`)).is(200, "Web_1")
		r.do("GET catalog/services?node-meta=zone:a").is(200, "={}")

		r.do(`PUT agent/service/register?ns=shop {"Name":"mail"}`).is(200)
		r.do("GET health/service/mail?ns=shop&passing&near=_agent").is(200, `"Port":0`, `"CheckID":"service:mail"`)
		r.do("GET catalog/node/h1").is(200, "host:web:80", "!mail")
		r.do("GET catalog/node/h2").is(200, "=null")

		r.register("db", "")
		r.do(`PUT agent/check/register {"Name":"My check","ServiceID":"db","TTL":"1h"}`).is(200)
		r.register("db", "")
		r.do("GET health/service/db?passing").is(200, "=[]")
		r.do("PUT agent/check/pass/My%20check").is(200)
		r.do("GET health/service/db?passing").is(200, `"CheckID":"My check"`)
		r.do("PUT agent/check/deregister/service:db").is(200)
		r.do("GET agent/checks").is(200, `"My check"`, "!service:db")
		r.do(`PUT agent/service/register?replace-existing-checks {"Name":"db"}`).is(200)
		r.do("GET agent/checks").is(200, "!My check")

		must.Get(0, r.cfg.Registrar.Set("files", []registrar.ServiceConfig{
			{Foreign: true, Name: "job", Checks: []registrar.CheckConfig{{ID: "beat", TTL: time.Hour}}},
		}))
		r.do("PUT agent/check/pass/beat").is(200)
		r.do("PUT agent/service/deregister/job").is(400, `"files"`)

		r.pass(90 * time.Second)
		r.stop()
		r.start()
		r.do("PUT agent/check/pass/service:host:web:80").is(404)
		r.do("GET health/service/Web_1").is(200, "=[]")
	})
}

func TestKeys(t *testing.T) {
	inBubble(t, func(r *rig) {
		root, missing := r.watch("kv/?recurse&"), r.watch("kv/app/a?")
		r.register("web", "")
		r.blocked(root, missing)
		r.do("PUT kv/app/a?cas=0&flags=18446744073709551615 1").is(200, "=true")
		r.woken(missing).is(200, `"Flags":18446744073709551615,"Value":"MQ=="`)
		r.woken(root).is(200, "app/a", "!muster")
		r.do("PUT kv/app/a?cas=0 2").is(200, "=false")
		r.do("DELETE kv/app/a?cas=0").is(200, "=false")
		r.do("PUT kv/app/a").is(200)
		r.do("GET kv/app/a").is(200, `"Flags":0,"Value":null`)
		r.do("PUT kv/app/sub/b 1")
		r.do("PUT kv/app/sub/c 1")
		r.do("GET kv/app/?keys&separator=/").is(200, `=["app/a","app/sub/"]`)

		index := r.do("GET kv/app/?recurse").index()
		r.do("DELETE kv/app/sub/b").is(200, "=true")
		r.do("PUT kv/-other")
		for range 2 { // the second round runs after the deletion was compacted
			if r.do("GET kv/app/?recurse&index="+index).is(200, "!sub/b").index() == index {
				r.Error("a deletion did not end the wait")
			}
			r.cfg.Client.Compact(r.Context(), must.Get(r.cfg.Revision(r.Context())))
		}
		old := r.watch("kv/app/a?")
		r.do("DELETE kv//muster?recurse").is(200)
		r.do("DELETE kv/?recurse").is(200)
		r.woken(old).is(404)
		r.do("GET kv/?keys").is(200, "=[]")
		r.do("GET catalog/services?consistent").is(200, "web")
	})
}

func TestConcurrentWritersLoseNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/n")
		r.register("web", "")
		var writers sync.WaitGroup
		for i := range 10 {
			writers.Go(func() {
				for done := false; !done; {
					a := r.do("GET kv/n?raw")
					done = r.do("PUT kv/n?cas="+a.index()+" x"+a.Body.String()).Body.String() != "false"
				}
				r.do(`PUT agent/check/register {"ServiceID":"web","TTL":"1h","Name":"c` + strconv.Itoa(i) + `"}`).is(200)
			})
		}
		writers.Wait()
		r.do("GET kv/n?raw").is(200, "=xxxxxxxxxx")
		if n := strings.Count(r.do("GET health/checks/web").Body.String(), "CheckID"); n != 11 {
			r.Errorf("%d checks, want 11", n)
		}
	})
}
