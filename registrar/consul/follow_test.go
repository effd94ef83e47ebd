package consul

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

var seeds = flag.Int("seeds", 1, "how many seeds the comparison of a partial catalog with a whole one runs")

// startPartial starts a second API on the same member, whose catalog follows only what is used.
// The caller must stop it.
func (r *rig) startPartial() *rig {
	p := &rig{T: r.T, cfg: r.cfg, direct: r.direct, dir: r.TempDir(), follow: catalog.FollowUsed}
	p.cfg.File = ""
	p.start()
	return p
}

// localReads are the lookups that a partial catalog answers without the whole registry.
var localReads = []string{
	"health/service/web", "health/service/web?passing", "health/service/web?passing&failover", "health/service/web?dc=eu", "health/service/web?dc=mars",
	"health/service/web?tag=x", "health/service/web?node-meta=zone:z1", "health/service/web?filter=Service.Port==80", "health/service/web?consistent",
	"health/service/web?ns=shop", "health/service/web?ns=a/b", "health/service/My_App", "health/service/none", "health/checks/db", "catalog/service/db",
	"catalog/service/db?dc=eu", "catalog/services", "catalog/services?ns=shop", "catalog/services?dc=eu", "catalog/datacenters",
	"catalog/node/h2", "catalog/node/H3?ns=shop", "catalog/node/h2?dc=eu", "catalog/node/h9", "catalog/node/h2?filter=Port==80",
	"catalog/node/" + strings.Repeat("long", 100), "health/node/h2", "health/node/h3?ns=shop", "health/node/h3?dc=eu",
}

var globalReads = []string{
	"catalog/nodes", "catalog/nodes?dc=eu", "health/state/any", "health/state/critical", "catalog/services?node-meta=zone:z1", "catalog/services?tag=x",
	"catalog/services?filter=ServicePort==80", "catalog/node/" + consulview.NodeID("h2"), "catalog/node/ip-10-0-0-1", "health/node/ip-10-0-0-2",
}

func randomWrite(rng *rand.Rand) string {
	of := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	dc, service, node := of("", "", "", "eu:"), of("web", "web",
		"db", "web.shop", registry.Label("My_App")), of("h2", "h3")
	id := dc + service + "/" + of("a", "b")
	switch rng.IntN(10) {
	case 0:
		return "inst " + id + " -"
	case 1, 2:
		return "health " + id + " " + of("PASSING", "WARNING slow", "CRITICAL down", "CRITICAL still down", "-")
	case 3:
		return "ovr " + id + " " + of(`{"admin":"drain"}`, `{"weight":7}`, "-")
	case 4:
		return "svc " + service + " " + of(`{"failover_dcs":["eu"]}`, `{"protect_threshold":0.9}`, "-")
	case 5:
		return "key " + dc + "node/" + node + " " + of(`{"v":1,"addr":"10.9.0.1"}`, `{"v":1,"addr":"10.9.0.2","lost":true}`, "-")
	}
	return fmt.Sprintf("inst %s %s %s zone=%s tags=%s %s", id, of("10.0.0.1:80", "10.0.0.2:81", ""), of("node="+node, "node="+node, ""), of("z1", "z2"),
		of("x", "y", "x,z"), of("{}", `{"original_name":"My_App"}`, `{"original_name":"my_app"}`, `{"original_name":"WEB"}`))
}

// The whole catalog is the model. The pauses make the partial catalog drop topics and fetch them
// again.
func TestAPartialCatalogAnswersLikeTheModel(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(whole *rig) {
				whole.write("key dc/name us", "heard eu 0s")
				part, rng := whole.startPartial(), rand.New(rand.NewPCG(seed, 39))
				defer part.stop()
				last := map[string]answer{}
				for step := range 60 {
					write, paths := randomWrite(rng), localReads
					whole.write(write)
					if step == 45 {
						whole.pass(25 * time.Minute)
						whole.write("heard eu 0s")
						whole.pass(6 * time.Second)
					}
					if step >= 30 && step < 45 {
						paths = slices.Concat(paths, globalReads)
					}
					whole.pass(200 * time.Millisecond)
					for _, path := range paths {
						if rng.IntN(3) == 0 {
							last[path] = compareLookups(whole, part, path, last[path])
						}
					}
					if (step < 30 || step >= 45) && !part.cfg.Catalog.Snapshot().Partial() {
						whole.Error("the catalog follows the whole registry")
					}
					if whole.Failed() {
						whole.Fatalf("step %d: %s", step, write)
					}
				}
			})
		})
	}
}

var modifyIndex = regexp.MustCompile(`"ModifyIndex":\d+`)

// compareLookups sends a lookup to both APIs. It also checks the partial API's index against its
// previous answer, if any, and returns the new answer.
func compareLookups(whole, part *rig, path string, previous answer) answer {
	want, got := whole.do("GET "+path), part.do("GET "+path)
	// A member does not send a write that changes nothing but an instance's revision.
	content := func(a answer) string { return modifyIndex.ReplaceAllString(a.Body.String(), "") }
	if got.Code != want.Code || content(got) != content(want) {
		part.Errorf("%s: got %d %s\nwant %d %s", path, got.Code, got.Body, want.Code, want.Body)
	}
	if previous.rig == nil || got.index() == "" {
		return got
	}
	if content(previous) != content(got) {
		return got.after(previous)
	}
	if must.Get(strconv.Atoi(got.index())) < must.Get(strconv.Atoi(previous.index())) {
		part.Errorf("%s: the index fell from %s to %s", path, previous.index(), got.index())
	}
	return got
}

func TestBlockingQueriesKeepTheirTopicsFollowed(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst db/a 10.0.0.7:5432 node=h2")
		p := r.startPartial()
		defer p.stop()
		queries := []chan answer{p.watch("health/service/web?wait=10m&"), p.watch("catalog/node/h3?wait=10m&"), p.watch("catalog/services?wait=10m&")}
		p.do("GET health/service/db").is(200, "10.0.0.7") // a new topic is not a change
		p.do("GET catalog/node/h2").is(200, "10.0.0.7")
		p.pass(9 * time.Minute)
		p.blocked(queries...)
		p.write("inst web/a 10.0.0.1:80 node=h3")
		for _, q := range queries {
			p.woken(q).is(200, "web")
		}
	})
}

func TestAPartialCatalogWakesOnlyAffectedQueries(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80 node=h2", "health web/a CRITICAL one", "inst db/a 10.0.0.7:5432 node=h3", `key node/h3 {"v":1,"addr":"10.9.0.3"}`)
		p := r.startPartial()
		defer p.stop()
		web, node, names := p.watch("health/service/web?"), p.watch("catalog/node/h4?"), p.watch("catalog/services?")
		p.do("GET health/service/db").is(200, "10.9.0.3")
		p.write("health web/a CRITICAL two", "health db/a CRITICAL")
		p.blocked(web, node, names)
		p.write(`key node/h2 {"v":1,"addr":"10.9.0.2"}`) // the catalog does not follow this node
		p.woken(web).is(200, "10.9.0.2", "two")
		p.blocked(node, names)
		p.write(`key node/h4 {"v":1,"addr":"10.9.0.4"}`)
		p.woken(node).is(200, "10.9.0.4")
	})
}

func TestACallerWithoutPermissionFollowsNothing(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80 node=h2", "inst db/a 10.0.0.7:5432 node=h3")
		p := r.startPartial()
		defer p.stop()
		for _, path := range []string{"health/service/web?index=1", "catalog/services", "catalog/nodes", "catalog/node/h2", "health/state/any?index=1"} {
			p.do("GET "+path, "X-Consul-Token", "inst/default/db").is(403)
		}
		p.do("GET health/service/db?near=h2", "X-Consul-Token", "inst/default/db").is(200, "10.0.0.7")
		p.pass(time.Second)
		for _, topic := range []catalog.Topic{catalog.ServiceTopic("", "web"), catalog.NamesTopic(""), catalog.NodeTopic("", "h2"), catalog.AllTopic()} {
			if p.cfg.Catalog.Snapshot().Knows(topic) {
				p.Errorf("the catalog follows %v", topic)
			}
		}
	})
}

func TestARefusalOfTheAgentIsNotReportedAsAnOutage(t *testing.T) {
	inBubble(t, func(r *rig) {
		root := r.member.EnableAuth(r.T, "agent")
		membertest.Grant(r.T, root, "agent", authpb.READ, registry.Prefix+"inst/default/")
		r.cfg.Client = r.member.Login(r.T, "agent")
		p := r.startPartial()
		defer p.stop()
		p.do("GET health/service/web").is(403, "Permission denied", "health/default/web/", "!No cluster leader")
	})
}

func TestWhatIsNotFollowedIsAnErrorInAnOutage(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80 node=h2 zone=z2", "inst web/b 10.0.0.2:80 zone=z3", "inst db/a 10.0.0.7:5432 node=h3 zone=z3")
		p := r.startPartial()
		defer p.stop()
		for range 8 { // the order within a zone is random
			p.do("GET catalog/service/web?near=h3").is(200, `[{"ID":"`+consulview.NodeID("ip-10-0-0-2"))
		}
		p.do("GET health/service/none").is(200, "=[]")
		r.network.Set(memberAddress, nil)
		p.pass(noticed)
		p.do("GET health/service/web?near=h4").is(200, "10.0.0.1", "10.0.0.2").aged(time.Millisecond, 2*noticed)
		p.do("GET health/service/none").is(200, "=[]").aged(time.Millisecond, 2*noticed)
		for _, path := range []string{"health/service/db", "health/checks/db?index=1", "catalog/services", "catalog/nodes", "catalog/node/h2", "health/state/any"} {
			p.do("GET "+path).is(500, "No cluster leader")
		}
	})
}

func TestARegistrationIsReadBackFromAPartialCatalog(t *testing.T) {
	inBubble(t, func(r *rig) {
		p := r.startPartial()
		defer p.stop()
		began := time.Now()
		p.register("db", "")
		if p.cfg.Catalog.Snapshot().Knows(catalog.ServiceTopic("", "db")) || time.Since(began) >= storeTimeout {
			p.Errorf("the registration followed its service, or timed out; it took %v", time.Since(began))
		}
		p.do("GET health/service/db?passing").is(200, `"Service":"db"`)
		p.do("PUT agent/check/fail/service:db").is(200)
		p.do("GET health/service/db?passing").is(200, "=[]")
	})
}
