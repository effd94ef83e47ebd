package consul

import (
	"testing"
	"time"
)

const (
	failingOver = "health/service/web?passing&failover&"
	localAddr   = `"Address":"10.0.0.1"`
	remoteAddr  = `"Address":"10.2.0.1"`
)

// link gives the service web a local instance, an instance in the data centre eu, and a failover
// policy.
func (r *rig) link() {
	r.write("key dc/name us", "inst web/a 10.0.0.1:80", "inst eu:web/e 10.2.0.1:80 tags=x", "heard eu 0s", `svc web {"failover_dcs":["eu"]}`)
}

func TestOnlyHealthOfAServiceFailsOverAndOnlyOnRequest(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		r.do("GET "+failingOver).is(200, localAddr, `"Datacenter":"us"`, "!"+remoteAddr).current()
		r.do("GET "+failingOver+"tag=X").is(200, remoteAddr)
		r.write("health web/a CRITICAL")
		for range 2 { // the second round uses the cached bodies
			r.do("GET "+failingOver).is(200, remoteAddr, `"Datacenter":"eu"`, "!"+localAddr).current()
			r.do("GET health/service/web?failover=true").is(200, remoteAddr)
			for _, local := range []string{"health/service/web?passing", "health/service/web?passing&failover=false", failingOver + "dc=us", failingOver + "tag=y"} {
				r.do("GET "+local).is(200, "=[]")
			}
			r.do("GET catalog/service/web?failover").is(200, localAddr, "!"+remoteAddr)
			r.do("GET health/checks/web?failover").is(200, "critical")
		}
		r.do("GET health/service/none?failover").is(200, "=[]")
		r.do("GET health/service/web?failover=maybe").is(400, "failover")
	})
}

func TestABlockingQueryFollowsFailoverWithARisingIndex(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		last := r.do("GET " + failingOver)
		for _, step := range []struct{ write, want string }{
			{"health web/a CRITICAL", remoteAddr},
			{"inst eu:web/e 10.2.0.2:80", "10.2.0.2"},
			{"heard eu -", "=[]"},
			{"heard eu 0s", "10.2.0.2"},
			{"svc web {}", "=[]"},
			{`svc web {"failover_dcs":["eu"]}`, "10.2.0.2"},
			{"health web/a -", localAddr},
			{"svc web -", localAddr},
			{"inst web/a -", "=[]"},
			{"inst web/a 10.0.0.1:80", localAddr},
		} {
			q := r.watch(failingOver)
			r.write("inst eu:api/e 10.2.0.9:80", "inst api/a 10.0.0.9:80")
			r.blocked(q)
			r.write(step.write)
			last = r.woken(q).is(200, step.want).after(last)
		}
		plain := r.watch("health/service/web?")
		r.write("inst eu:web/e -")
		r.blocked(plain)
	})
}

func TestReplicaBecomesStaleAndExpiresWithoutAWrite(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		r.write("health web/a CRITICAL", "heard eu 30s")
		first := r.do("GET " + failingOver).current()
		routed, named := r.watch(failingOver), r.watch("health/service/web?dc=eu&")
		r.pass(12 * time.Second)
		stale := r.woken(routed).is(200, remoteAddr).aged(45*time.Second, 46*time.Second).after(first)
		r.woken(named).is(200, remoteAddr).aged(45*time.Second, 46*time.Second)
		r.do("GET catalog/services?dc=eu").is(200, "web").aged(45*time.Second, 47*time.Second)
		r.do("GET health/service/web").current()

		routed, named = r.watch(failingOver), r.watch("health/service/web?dc=eu&")
		r.pass(11 * time.Second)
		r.woken(routed).is(200, "=[]").aged(time.Minute, 61*time.Second).after(stale)
		r.woken(named).is(500, "No path to datacenter", "last known to be current")
		r.write("health web/a -")
		r.do("GET "+failingOver).is(200, localAddr).current()
	})
}

func TestUnloadedReplicaIsNeverAnEmptyList(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		r.stop()
		r.noLinks = true
		r.start()
		r.do("GET "+failingOver).is(200, localAddr)
		r.write("health web/a CRITICAL")
		for _, path := range []string{failingOver, "health/service/web?dc=eu", "catalog/services?dc=eu", "catalog/datacenters"} {
			r.do("GET "+path).is(500, "No path to datacenter", "/muster/far/")
		}
		r.do("GET catalog/datacenters?token=/v1/").is(200, `=["us"]`)
		r.cfg.Catalog.FollowLinks()
		r.pass(time.Second)
		r.do("GET "+failingOver).is(200, remoteAddr)
		r.do("GET catalog/datacenters").is(200, `=["us","eu"]`).current()
		r.write("heard eu never")
		r.do("GET "+failingOver).is(500, "the initial replication is not complete")
	})
}

func TestRemoteInstancesNeedPermissionForTheReplicas(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		r.do("GET "+failingOver+"token=/v1/").is(200, localAddr)
		r.do("GET "+failingOver+"token=inst/default/web/").is(200, localAddr)
		r.do("GET " + failingOver + "token=/db/").is(403)
		r.write(`svc web {"failover_dcs":["eu"],"failover_below":1}`, "inst web/b 10.0.0.2:80", "health web/b CRITICAL")
		r.do("GET "+failingOver).is(200, remoteAddr)
		r.do("GET "+failingOver+"token=/v1/").is(200, localAddr, "!"+remoteAddr)
		r.write("health web/a CRITICAL")
		r.do("GET "+failingOver).is(200, remoteAddr)
		r.do("GET "+failingOver+"token=/v1/").is(403, "Permission denied", "/muster/far/")
		r.do("GET " + failingOver + "token=unverifiable").is(500)
		r.do("GET health/service/web?dc=eu&token=/v1/").is(403)
		r.do("GET health/service/web?dc=eu&token=inst/default/web/").is(403)
		r.do("GET health/service/web?dc=eu&token=/far/").is(200, remoteAddr)
		r.do("GET catalog/datacenters?token=/v1/").is(200, `=["us"]`)
		r.do("GET catalog/datacenters?token=unverifiable").is(500)
	})
}

func TestABlockingQueryFollowsANamedDataCentre(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		before, q := r.do("GET health/service/web?dc=eu"), r.watch("health/service/web?dc=eu&")
		r.write("inst web/a -")
		r.blocked(q)
		r.write("inst eu:web/e 10.2.0.2:80")
		r.woken(q).is(200, "10.2.0.2").after(before)

		r.api.Load().cfg.MaxStale = 50 * time.Second // less than the catalog's limit
		r.write("heard eu 55s")
		r.do("GET health/service/web?dc=eu").is(500, "--max-stale")
		r.do("GET "+failingOver).is(500, "--max-stale")
	})
}

// The catalog reports no change when a replica that has no services becomes stale. The API must
// notice it anyway.
func TestAnEmptyResultBecomesStaleWithAnEmptyReplica(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("key dc/name us", `svc web {"failover_dcs":["eu"]}`, "heard eu 40s")
		q := r.watch(failingOver)
		r.pass(5 * time.Second)
		r.woken(q).is(200, "=[]").aged(45*time.Second, 47*time.Second)
	})
}

// A service's protect threshold applies only if no other data centre can take the traffic. A caller
// who may not read other data centres therefore gets a different result.
func TestCallersWithAndWithoutFailoverShareNoResult(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		r.write("inst web/b 10.0.0.2:80", "health web/b CRITICAL", `svc web {"failover_dcs":["eu"],"protect_threshold":0.9}`)
		r.do("GET "+failingOver).is(200, localAddr, "!10.0.0.2")
		r.do("GET "+failingOver+"token=/v1/").is(200, localAddr, "10.0.0.2")
	})
}

func TestPassingFailsOverFromInstancesThatOnlyWarn(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.link()
		q := r.watch(failingOver)
		r.write("health web/a WARNING")
		r.woken(q).is(200, remoteAddr, "!"+localAddr).current()
		r.do("GET health/service/web?failover").is(200, localAddr, "!"+remoteAddr)
		r.do("GET "+failingOver+"token=/v1/").is(403, "/muster/far/")
		r.write("health eu:web/e WARNING")
		r.do("GET "+failingOver).is(200, "=[]").current()

		// failover_below selects the data centre eu, but the only passing instance is local.
		r.write(`svc web {"failover_dcs":["eu"],"failover_below":1}`, "health web/a -", "inst web/b 10.0.0.2:80", "health web/b CRITICAL")
		r.do("GET health/service/web?failover").is(200, remoteAddr)
		r.do("GET "+failingOver).is(200, localAddr, "!"+remoteAddr)
	})
}
