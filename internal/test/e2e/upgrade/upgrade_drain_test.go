package upgrade

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// checkMixedDrains drains and stops a service under a leader of each release, and then makes a
// member of the other release the leader. After a compaction, only the leader's record tells the
// members that the service's absence is planned.
func checkMixedDrains(t *testing.T, old string) {
	c := harness.NewCluster(t, 3, "--unsafe-no-fsync")
	earlier, current := c.Members[0], c.Members[1]
	earlier.Program = old
	for _, m := range c.Members {
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	cl := harness.Connect(t, c.Endpoints()...)

	drain := func(service string, ids ...string) {
		for _, id := range ids {
			harness.MustRequest(t, "", "PUT", current.Client+"/v1/services/"+service+"/instances/"+id,
				`{"endpoints": [{"addr": "10.0.0.9", "port": 80}], "ttl": "1h"}`)
		}
		harness.MustCtl(t, current.Client, "service", "set", service, fmt.Sprint("--min-healthy=", len(ids)))
		for _, id := range ids {
			harness.MustCtl(t, current.Client, "service", "drain", service+"/"+id)
		}
		harness.Eventually(t, "the drain of "+service+" is recorded", func() bool {
			return harness.Get(t, cl, hostrecord.DrainPrefix+"default/"+service).Count > 0
		})
	}
	rounds := 0
	awaitSweep := func() {
		rounds++
		drain(fmt.Sprint("round", rounds), "a")
	}
	wantDown := func(service, value string) {
		series := regexp.MustCompile(`\nmuster_service_down\{[^}]*service="` + service + `"[^}]*\} ` + value + `\n`)
		c.CatchUp(t)
		for _, m := range c.Members {
			harness.Eventually(t, m.Name+" reports "+value+" for "+service, func() bool {
				return series.MatchString(harness.Metrics(t, m))
			})
		}
	}

	for i, leaders := range [][2]*harness.Member{{earlier, current}, {current, earlier}} {
		service := fmt.Sprint("web", i)
		c.MakeLeader(t, cl, leaders[0])
		drain(service, "a", "b")
		for _, id := range []string{"a", "b"} {
			harness.MustCtl(t, current.Client, "service", "deregister", service+"/"+id)
		}

		for _, leader := range []*harness.Member{leaders[0], leaders[1], leaders[0]} {
			c.MakeLeader(t, cl, leader)
			awaitSweep()
			if _, err := cl.Compact(t.Context(), harness.Get(t, cl, "any").Header.Revision); err != nil {
				t.Fatal(err)
			}
			awaitSweep()
			wantDown(service, "0")
		}

		for _, id := range []string{"a", "b"} {
			harness.MustCtl(t, current.Client, "service", "resume", service+"/"+id)
		}
		wantDown(service, "1")
	}
}
