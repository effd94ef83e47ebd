package registrar

import (
	"bytes"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

func TestHealthRecordsOnlyTheTimingOfSlowChecks(t *testing.T) {
	in := registry.Instance{NS: "default", Svc: "web", ID: "a"}
	healthOf := func(c registry.Check) *registry.Health {
		defs := map[registry.Ref]definition{in.Ref(): {instance: in, checks: map[string]registry.Check{"c": c}}}
		trackers := map[registry.Ref]*healthTracker{}
		return computeDesired(defs, nil, nil, trackers, false, 1, time.Unix(1e9, 0))[in.Ref()].health
	}
	usual := healthOf(registry.Check{Kind: registry.CheckHTTP})

	for _, c := range []struct {
		check registry.Check
		want  uint32
	}{
		{registry.Check{Kind: registry.CheckHTTP}, 0},
		{registry.Check{Kind: registry.CheckTTL, TTL: time.Hour}, 0},
		{registry.Check{Kind: registry.CheckHTTP, Interval: 30 * time.Second, Fall: 1}, 0},
		{registry.Check{Kind: registry.CheckHTTP, Interval: 30 * time.Second}, 95},
		{registry.Check{Kind: registry.CheckExec, Fall: 6, Timeout: 1500 * time.Millisecond}, 62},
	} {
		data := healthOf(c.check).Encode()
		stored, err := registry.DecodeHealth(in.Ref(), data)
		if err != nil || stored.FailSeconds["c"] != c.want || bytes.Contains(data, []byte("fail_")) != (c.want > 0) {
			t.Errorf("%+v: got %s and the error %v, want %d s", c.check, data, err, c.want)
		}
		if rewritten := !sameVerdict(usual, &stored); rewritten != (c.want > 0) {
			t.Errorf("%+v: a reload from the default check rewrites the record = %v", c.check, rewritten)
		}
	}
}
