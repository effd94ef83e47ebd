package registrar

import (
	"bytes"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
)

func TestHealthRecordsOnlyTheTimingOfSlowChecks(t *testing.T) {
	in := discovery.Instance{NS: "default", Svc: "web", ID: "a"}
	healthOf := func(c discovery.Check) *discovery.Health {
		defs := map[discovery.Ref]definition{in.Ref(): {instance: in, checks: map[string]discovery.Check{"c": c}}}
		trackers := map[discovery.Ref]*healthTracker{}
		return computeDesired(defs, nil, nil, trackers, false, 1, time.Unix(1e9, 0))[in.Ref()].health
	}
	usual := healthOf(discovery.Check{Kind: discovery.CheckHTTP})

	for _, c := range []struct {
		check discovery.Check
		want  uint32
	}{
		{discovery.Check{Kind: discovery.CheckHTTP}, 0},
		{discovery.Check{Kind: discovery.CheckTTL, TTL: time.Hour}, 0},
		{discovery.Check{Kind: discovery.CheckHTTP, Interval: 30 * time.Second, Fall: 1}, 0},
		{discovery.Check{Kind: discovery.CheckHTTP, Interval: 30 * time.Second}, 95},
		{discovery.Check{Kind: discovery.CheckExec, Fall: 6, Timeout: 1500 * time.Millisecond}, 62},
	} {
		data := healthOf(c.check).Encode()
		stored, err := discovery.DecodeHealth(in.Ref(), data)
		if err != nil || stored.FailSeconds["c"] != c.want || bytes.Contains(data, []byte("fail_")) != (c.want > 0) {
			t.Errorf("%+v: got %s and the error %v, want %d s", c.check, data, err, c.want)
		}
		if rewritten := !sameVerdict(usual, &stored); rewritten != (c.want > 0) {
			t.Errorf("%+v: a reload from the default check rewrites the record = %v", c.check, rewritten)
		}
	}
}
