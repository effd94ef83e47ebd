package consul

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestUncleanPathsFindWhatTheyName(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", `,"ID":"/group//web"`)
		r.do("PUT /kv/app/limit 5").is(200, "=true")
		for _, path := range []string{"/kv/app/limit", "./kv/app/limit", "x/../kv//app/limit", "kv/app//limit", "kv/app/./limit"} {
			r.do("GET "+path+"?raw").is(200, "=5")
		}
		r.do("GET kv/app//?keys").is(200, `=["app/limit"]`)
		r.do("DELETE kv/app//limit").is(400, `"app/limit" does`)
		r.do("PUT kv/app//limit?cas=0 6").is(400, `"app/limit" does`)
		r.do("PUT kv/app//limit?acquire=s").is(400, `"app/limit" does`)
		r.do("PUT /kv/app//limit 6").is(200)
		r.do("GET kv/app//limit?raw").is(200, "=6")
		r.do("DELETE /kv/app/x/../?recurse").is(400)
		r.do("GET kv/app/limit?raw").is(200, "=5")
		for _, path := range []string{"health/service//web", "health//service/web", "catalog/./service/web", "agent//services", "agent/health/service/name//web", "agent/service//group//web"} {
			r.do("GET "+path).is(200, "/group//web")
		}
		r.do("PUT /agent/service/deregister//group//web").is(200)
		if got := r.api.Load().intendedPath("//v1/kv/a"); got != "/v1/kv/a" {
			r.Errorf("the path after a base URL with a slash is taken for %q", got)
		}
	})
}

func TestNoRouteAnswersForAnotherDatacenter(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("GET catalog/services?ns=*").is(400, "wildcard")
		for _, path := range []string{"status/leader?", "status/peers?", "kv/?keys&", "session/list?", "catalog/nodes?"} {
			r.do("GET " + path + "dc=DC1").is(200)
			r.do("GET "+path+"dc=mars").is(500, "No path to datacenter")
			r.do("GET "+path+"datacenter=mars").is(500, "No path to datacenter")
		}
	})
}

func TestTheAgentDescribesItself(t *testing.T) {
	inBubble(t, func(r *rig) {
		cfg := r.cfg.Registrar.Config()
		cfg.Node.Addr = "cidr:127.0.0.0/8"
		must.Get(0, r.cfg.Registrar.Reload(cfg))
		r.do("GET agent/self").is(200, `"Addr":"127.0.0.1"`, `"Stats":{"build":`)

		cfg.Node.Addr = "iface:absent"
		must.Get(0, r.cfg.Registrar.Reload(cfg))
		r.do("GET agent/self").is(500, "no address found")
		r.write(`key node/h1 {"v":1,"addr":"10.0.0.1"}`)
		r.pass(time.Second)
		r.do("GET agent/self").is(200, `"Addr":"10.0.0.1"`)
	})
}
