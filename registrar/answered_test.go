package registrar

import (
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

func TestHealthRecordsWhetherAFailureWasAnAnswer(t *testing.T) {
	in, now := registry.Instance{NS: "default", Svc: "db", ID: "a"}, time.Unix(1e9, 0)
	checks := map[string]registry.Check{"role": {Kind: registry.CheckHTTP}}
	defs := map[registry.Ref]definition{in.Ref(): {instance: in, checks: checks}}
	healthOf := func(answered bool) *registry.Health {
		states := map[probe.Key]probe.State{{Instance: in.Ref(), Check: "role"}: {
			Status: registry.StatusCritical, Served: true, Decided: true, At: now, Answered: answered,
		}}
		desired := computeDesired(defs, states, nil, map[registry.Ref]*healthTracker{}, false, 1, now)

		stored, err := registry.DecodeHealth(in.Ref(), desired[in.Ref()].health.Encode())
		if err != nil || stored.Answered != answered {
			t.Fatalf("got %+v and the error %v, want Answered = %v", stored, err, answered)
		}
		return &stored
	}

	if sameVerdict(healthOf(false), healthOf(true)) {
		t.Error("an answer from an instance that was already critical is not written")
	}
}
