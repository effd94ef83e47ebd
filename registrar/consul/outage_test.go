package consul

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk"
)

// noticed is the time that the catalog and the API need to detect the start or end of an outage.
const noticed = 15 * time.Second

func TestBlockedLookupsReportAnOutageAndFailAtMaxStale(t *testing.T) {
	for _, path := range []string{"health/service/web?", failingOver, "catalog/services?", "health/state/any?"} {
		t.Run(path, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				r.write("inst web/a 10.0.0.1:80")
				index := r.do("GET " + path).current().index()
				q := r.watch(path)
				r.network.Set(memberAddress, nil)
				r.pass(noticed)
				if a := r.woken(q).is(200, "web").aged(time.Millisecond, 2*noticed); a.index() != index {
					r.Errorf("the index went from %s to %s without a change", index, a.index())
				}
				q = r.watch(path)
				r.network.Set(memberAddress, r.member)
				r.pass(noticed)
				r.woken(q).is(200, "web").current()

				r.network.Set(memberAddress, nil)
				r.pass(noticed)
				q = r.watch(path)
				r.pass(r.cfg.MaxStale - r.cfg.Catalog.Staleness() - 3*time.Second)
				r.blocked(q)
				r.do("GET catalog/datacenters").is(200, "dc1").aged(57*time.Second, time.Minute)
				r.pass(2 * time.Second)
				r.woken(q).is(500, "No cluster leader", "--max-stale")
				r.do("GET catalog/datacenters").is(500, "--max-stale")
			})
		})
	}
}

func TestKeysAreNeverServedFromBeforeAnOutage(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/a 1").is(200)
		queries := []chan answer{r.watch("kv/a?"), r.watch("kv/?recurse&"), r.watch("kv/a?stale&")}
		r.network.Set(memberAddress, nil)
		r.pass(50 * time.Second)
		for _, q := range queries {
			r.woken(q).is(500)
		}
		for _, line := range []string{"GET kv/a", "PUT kv/a 2", "DELETE kv/a", "GET status/peers", "GET status/leader", "GET catalog/services?consistent"} {
			r.do(line).is(500)
		}
		r.network.Set(memberAddress, r.member)
		r.pass(noticed)
		r.do("GET kv/a?raw").is(200, "=1").current()
	})
}

// The test cuts the catalog's connection, to simulate a member that has lost its quorum.
func TestAStaleReadOfKeysHasTheAgeOfTheOutage(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/a 1").is(200)
		r.api.Load().cfg.Client = r.direct
		q := r.watch("kv/a?stale&")
		r.network.Set(memberAddress, nil)
		r.pass(noticed)
		r.woken(q).is(200).aged(time.Millisecond, 2*noticed)
		r.do("GET kv/a").is(200).current()
		r.blocked(r.watch("kv/a?"))
		r.pass(time.Minute)
		// Once the outage has lasted longer than MaxStale, even a read that allows stale data needs
		// a quorum.
		r.do("GET kv/a?stale").is(200).current()
	})
}

func TestStatusNamesTheLeaderAndThePeers(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("GET status/leader").is(200, `="m:1"`)
		r.do("GET status/peers").is(200, `=["m:1"]`)
		r.member.EnableAuth(r.T)
		// the caller is unknown, but the cluster is up
		r.do("GET status/leader").is(200, `="localhost"`)
		r.do("GET status/peers").is(403, "ACL not found")
		r.do("GET kv/a").is(403, "ACL not found")
		r.pass(noticed) // now the agent's own credentials are rejected too
		r.do("GET status/leader").is(500, "No cluster leader")
	})
}

func TestAConsistentLookupWaitsForTheCatalog(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.write("inst web/a 10.0.0.1:80")
		r.do("GET health/service/web").is(200, "10.0.0.1")
		api := r.api.Swap(nil) // the API no longer receives the catalog's changes
		r.write("inst web/a 10.0.0.2:80")
		r.api.Store(api)
		r.do("GET health/service/web?consistent").is(200, "10.0.0.2")
		r.cfg.Catalog.Close()
		r.write("inst web/a 10.0.0.3:80")
		r.do("GET health/service/web?consistent").is(500, "No cluster leader")
	})
}

func TestAWaitIsBounded(t *testing.T) {
	inBubble(t, func(r *rig) {
		index := r.do("GET catalog/services").index()
		for wait, want := range map[string]time.Duration{"": defaultWait, "wait=1h&": maxWait} {
			began := time.Now()
			r.do("GET catalog/services?" + wait + "index=" + index).is(200)
			if took := time.Since(began); took > want || took < want-want/16 {
				r.Errorf("%q waited for %v, want about %v", wait, took, want)
			}
		}
		if room := r.api.Load().freeSlots.Load(); room != maxRequests {
			r.Errorf("%d request slots are free, want %d", room, maxRequests)
		}
		r.do("GET health/service/web?filter="+strings.Repeat("x", maxFilter+1)).is(400, "longer than")
	})
}

func TestLearnersAreNotPeers(t *testing.T) {
	members := []sdk.Member{{PeerURLs: []string{"http://a:1"}, Learner: true}, {PeerURLs: []string{"%", "https://b:2"}}}
	if got := strings.Join(voterAddresses(members), " "); got != "b:2" {
		t.Errorf("got %q, want b:2", got)
	}
}
