package sweep

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestTheLeaderRemembersTheChecksWithWhichAServiceLastPassed(t *testing.T) {
	testSweep(t, func(f *fixture) {
		lease, key := f.keptLease(), registry.PassedKey("default", "web")
		report := func(node string, status registry.Status, passed ...string) {
			health := registry.Health{Status: status, Passed: passed}
			f.done(f.client.Put(f.Context(), webOn(node).HealthKey(), health.Encode(), sdk.WithLease(lease)))
		}
		want := func(checks string) {
			f.Helper()
			f.run(3 * time.Second)
			if got := strings.Join(readRecord[hostrecord.Passed](f, key).Checks, " "); got != checks {
				f.Fatalf("got the checks %q, want %q", got, checks)
			}
		}

		a, b := f.register("web", "a", lease), f.register("web", "b", lease)
		report("a", registry.StatusPassing) // a registrar that stores no fingerprints
		f.run(3 * time.Second)
		f.wantKeys(keyspace.Passed, "")

		report("a", registry.StatusPassing, "old")
		report("b", registry.StatusPassing, "old")
		want("old")
		report("a", registry.StatusPassing, "new")
		want("new old")
		report("b", registry.StatusPassing, "new")
		want("new")
		f.wantIdle()

		report("b", registry.StatusCritical, "own")
		want("new own")
		report("a", registry.StatusCritical, "new")
		f.remove(b)
		want("new own")
		f.remove(a)
		f.newLeader()
		want("new own")

		f.skew += unusedEvery
		want("new own")
		f.skew += hostrecord.Retention
		f.run(3 * time.Second)
		f.wantKeys(keyspace.Passed, "")
	})
}
