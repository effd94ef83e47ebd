package consul

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
)

func TestNodesHaveTheirOwnAddresses(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst db/a 10.0.0.7:5432 node=h2", "inst jobs/b node=h2")
		r.do("GET catalog/nodes").is(200, `"Node":"h2","Address":"10.0.0.7"`)
		r.write(`key node/h2 {"v":1,"addr":"10.0.0.2"}`, `key node/h3 {"v":1,"addr":"10.0.0.3"}`, `key node/h4 {"v":1,"addr":"a b"}`)
		own := `"Node":"h2","Address":"10.0.0.2"`
		r.do("GET catalog/nodes").is(200, own, `"lan":"10.0.0.2","wan":"10.0.0.2"`, `"Node":"h3","Address":"10.0.0.3"`, "!10.0.0.7", "!h4", "!null")
		r.do("GET catalog/nodes?node-meta=zone:a").is(200, "=[]")
		r.do("GET catalog/nodes?node-meta=zone").is(200, "=[]")
		r.do("GET catalog/nodes?filter=Address==%2210.0.0.3%22").is(200, "h3", "!h2")
		r.do("GET catalog/node/h2").is(200, own, `"Address":"10.0.0.7"`)
		r.do("GET catalog/node/H3").is(200, `"Address":"10.0.0.3"`, `"Services":{}`)
		r.do("GET catalog/node/h4").is(200, "=null")
		r.do("GET catalog/service/db").is(200, own, `"ServiceAddress":"10.0.0.7"`)
		r.do("GET catalog/service/jobs").is(200, own, `"ServiceAddress":""`)
		r.do("GET health/service/db").is(200, own, `"Address":"10.0.0.7"`)
		r.do("GET catalog/services").is(200, `={"db":[],"jobs":[]}`)
		// A caller that may read only the service does not learn the host's address.
		r.do("GET health/service/db", "X-Consul-Token", "inst/default/db").is(200, `"Node":"h2","Address":"10.0.0.7"`, "!10.0.0.2")
		r.do("GET catalog/node/h3", "X-Consul-Token", "inst/default/db").is(403)
	})
}

func TestANodeShowsAnOverriddenWeight(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst db/a 10.0.0.7:5432 node=h2")
		node := r.watch("catalog/node/h2?")
		r.write(`ovr db/a {"weight":7}`)
		r.woken(node).is(200, `"Passing":7`)
	})
}

func TestLostHostStaysListedWithACriticalCheck(t *testing.T) {
	inBubble(t, func(r *rig) {
		health := r.watch("health/node/h2?")
		r.write(`key node/h2 {"v":1,"addr":"10.0.0.2"}`)
		r.woken(health).is(200, `"CheckID":"serfHealth"`, `"Status":"passing"`)
		nodes, health := r.watch("catalog/nodes?"), r.watch("health/state/critical?")
		r.write(`key node/h2 {"v":1,"addr":"10.0.0.2","lost":true}`)
		r.woken(health).is(200, `"Node":"h2","CheckID":"serfHealth"`)
		r.blocked(nodes)
		r.write("inst db/a 10.0.0.7:5432 node=h2")
		r.woken(nodes).is(200, "10.0.0.2")
		r.do("GET health/state/critical").is(200, "=[]")
	})
}

func TestNewAddressWakesOnlyQueriesThatShowIt(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst db/a 10.0.0.2:5432 node=h2", "inst web/a 10.0.0.3:80 node=h3")
		others := []chan answer{r.watch("catalog/services?"), r.watch("health/state/any?"), r.watch("health/service/web?"), r.watch("health/service/none?")}
		nodes, db := r.watch("catalog/nodes?"), r.watch("health/service/db?")
		r.write(`key node/h2 {"v":1,"addr":"10.0.0.2"}`)
		r.woken(nodes)
		r.blocked(db)
		nodes, node := r.watch("catalog/nodes?"), r.watch("catalog/node/h2?")
		for _, step := range []struct{ value, want string }{{`{"v":1,"addr":"10.0.0.9"}`, "10.0.0.9"}, {"-", "10.0.0.2"}} {
			r.write("key node/h2 " + step.value)
			for _, q := range []chan answer{nodes, node, db} {
				r.woken(q).is(200, `"Node":"h2","Address":"`+step.want+`"`)
			}
			nodes, node, db = r.watch("catalog/nodes?"), r.watch("catalog/node/h2?"), r.watch("health/service/db?")
		}
		r.blocked(append(others, nodes, node, db)...)
		r.pass(maxWait)
	})
}

func TestRemoteNodesHaveTheAddressesOfTheirDataCentre(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("key dc/name us", "heard eu 0s", `key node/h2 {"v":1,"addr":"10.0.0.2"}`, "inst eu:web/e 10.2.0.7:80 node=h2", `svc web {"failover_dcs":["eu"]}`)
		r.do("GET health/service/web?failover").is(200, `"Node":"h2","Address":"10.2.0.7"`)
		nodes, web := r.watch("catalog/nodes?dc=eu&"), r.watch("health/service/web?failover&")
		r.write(`key eu:node/h2 {"v":1,"addr":"10.2.0.2"}`)
		r.woken(nodes).is(200, `"Node":"h2","Address":"10.2.0.2"`)
		r.woken(web).is(200, `"Node":"h2","Address":"10.2.0.2"`)
		nodes = r.watch("catalog/nodes?dc=eu&")
		r.write(`key eu:node/h3 {"v":1,"addr":"10.2.0.3"}`)
		r.woken(nodes).is(200, `"Node":"h3","Address":"10.2.0.3"`)
	})
}

func TestRetainedAddressMakesOnlyNodeListsStale(t *testing.T) {
	inBubble(t, func(r *rig) {
		const record = `key node/h2 {"v":1,"addr":"10.0.0.2"}`
		r.write(record)
		r.connect(membertest.Open(r.T))
		r.pass(10 * time.Second)
		r.do("GET catalog/nodes").is(200, "10.0.0.2").aged(time.Millisecond, 10*time.Second)
		r.do("GET catalog/services").current()
		nodes := r.watch("catalog/nodes?")
		r.write(record)
		r.woken(nodes).is(200, "10.0.0.2").current()
	})
}
