package balance

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// sampleShares picks an endpoint from g many times, and returns the fraction of picks that went to
// each endpoint. Each request ends immediately.
func sampleShares(g *group, now time.Time, key func(int) string) map[string]float64 {
	const n = 20000
	share := map[string]float64{}
	for i := range n {
		e := g.choose(now, key(i), func(*endpoint) bool { return true })
		share[e.addr] += 1.0 / n
	}
	return share
}

func noKey(int) string { return "" }

func distinctKey(i int) string { return fmt.Sprint(i) }

func at(addr string, o placement) *endpoint { return &endpoint{addr: addr, placement: o} }

func expect(t *testing.T, what string, got, want map[string]float64) {
	t.Helper()
	for addr := range want {
		if math.Abs(got[addr]-want[addr]) > 0.03 {
			t.Errorf("%s: shares %v; want about %v", what, got, want)
			return
		}
	}
}

func TestPoliciesShareByWeight(t *testing.T) {
	now := time.Now()
	byWeight := map[string]float64{"a": 0.25, "b": 0.75}
	evenly := map[string]float64{"a": 0.5, "b": 0.5}
	for policy, want := range map[string]map[string]float64{
		"": byWeight, "p2c": byWeight, "random": byWeight, "wrr": byWeight, "ring": byWeight, "maglev": byWeight,
		"rr": evenly, "least": {"a": 0, "b": 1},
	} {
		g := &group{endpoints: []*endpoint{at("a", placement{weight: 100}), at("b", placement{weight: 300})}, policy: policy}
		expect(t, policy, sampleShares(g, now, distinctKey), want)
	}
}

func TestFasterAndLessBusyEndpointGetsMore(t *testing.T) {
	now := time.Now()
	a, b := at("a", placement{weight: 1}), at("b", placement{weight: 1})
	g := &group{endpoints: []*endpoint{a, b}}
	a.begin()
	a.end(now, 10*time.Millisecond, false)
	b.begin()
	b.end(now, 20*time.Millisecond, false)
	expect(t, "twice as fast", sampleShares(g, now, noKey), map[string]float64{"a": 0.75, "b": 0.25})
	for range 3 {
		a.begin()
	}
	expect(t, "but busy", sampleShares(g, now, noKey), map[string]float64{"a": 0.25, "b": 0.75})
	for range 3 {
		a.end(now, 0, true)
	}
	expect(t, "failing fast", sampleShares(g, now, noKey), map[string]float64{"a": 0.25, "b": 0.75})
}

// The test compares every pair of endpoints once in each order, so that it needs no randomness.
func TestEndpointsOfSimilarSpeedShareASequentialClient(t *testing.T) {
	for name, c := range map[string]struct {
		micros []time.Duration
		want   string // the picks of each endpoint, out of 36
	}{
		"noise on a fast network":   {[]time.Duration{300, 350, 420, 600, 900, 1800}, "[6 6 6 6 6 6]"},
		"noise in a slow service":   {[]time.Duration{80_000, 85_000, 90_000, 95_000, 100_000, 115_000}, "[6 6 6 6 6 6]"},
		"one clearly slow endpoint": {[]time.Duration{300, 350, 420, 600, 900, 20_000}, "[7 7 7 7 7 1]"},
	} {
		picks := make([]int, len(c.micros))
		var all []candidate
		for _, micros := range c.micros {
			all = append(all, candidate{endpoint: new(endpoint), latency: micros * time.Microsecond})
		}
		for i, a := range all {
			for j, b := range all {
				if pickFaster(a, b) == a.endpoint {
					picks[i]++
				} else {
					picks[j]++
				}
			}
		}
		if got := fmt.Sprint(picks); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestKeyMovesOnlyWhenItsEndpointIsRemoved(t *testing.T) {
	now := time.Now()
	g := &group{policy: "ring"}
	for i := range 5 {
		g.endpoints = append(g.endpoints, at(fmt.Sprint("e", i), placement{weight: 1}))
	}
	less := &group{policy: "ring", endpoints: g.endpoints[1:]}
	for i := range 1000 {
		all := func(*endpoint) bool { return true }
		before, after := g.choose(now, distinctKey(i), all), less.choose(now, distinctKey(i), all)
		if before != after && before != g.endpoints[0] {
			t.Fatalf("key %d moved from %s to %s, although only e0 was removed", i, before.addr, after.addr)
		}
	}
}

func TestLocalZoneSpillsOverWhenUnhealthy(t *testing.T) {
	now := time.Now()
	near, far := at("near", placement{weight: 1}), at("far", placement{weight: 1, distance: 2})
	last := at("last", placement{weight: 1, priority: 1})
	g := &group{endpoints: []*endpoint{near, far, last}, totalWeight: [3]float64{1, 0, 2}}
	expect(t, "all well", sampleShares(g, now, noKey), map[string]float64{"near": 1})
	g.totalWeight[0] = 4 // the local zone also has three unhealthy instances
	expect(t, "a quarter is well", sampleShares(g, now, noKey), map[string]float64{"near": 0.35, "far": 0.65})
	near.eject(now)
	expect(t, "none is well", sampleShares(g, now, noKey), map[string]float64{"far": 1})
	far.eject(now)
	expect(t, "none of the first priority is well", sampleShares(g, now, noKey), map[string]float64{"last": 1})
}

func TestSlowStart(t *testing.T) {
	now := time.Now()
	fresh := at("new", placement{weight: 1})
	fresh.added = now.Add(-slowStart / 4)
	for _, policy := range []string{"p2c", "rr", "wrr", "random"} {
		g := &group{endpoints: []*endpoint{at("old", placement{weight: 1}), fresh}, policy: policy}
		expect(t, policy, sampleShares(g, now, noKey), map[string]float64{"old": 0.8, "new": 0.2})
		expect(t, policy, sampleShares(g, now.Add(slowStart), noKey), map[string]float64{"old": 0.5, "new": 0.5})
	}
}

func TestEjectionIsLimitedToHalf(t *testing.T) {
	bad, worse, good := at("bad", placement{weight: 1}), at("worse", placement{weight: 1}), at("good", placement{weight: 1})
	tg := &target{}
	tg.mu.group = &group{endpoints: []*endpoint{bad, worse, good}}
	fail := func(e *endpoint, times int) {
		for range times {
			e.begin()
			tg.recordResult(e, time.Now(), true)
		}
	}
	ejected := func(e *endpoint, at time.Time) bool { return e.candidate(at).ejected }
	fail(bad, maxFailures-1)
	if ejected(bad, time.Now()) {
		t.Error("ejected too early")
	}
	fail(bad, 1)
	fail(worse, maxFailures)
	if now := time.Now(); !ejected(bad, now) || ejected(worse, now) {
		t.Errorf("ejected: bad %v, worse %v; want the first only", ejected(bad, now), ejected(worse, now))
	}
	if ejected(bad, time.Now().Add(minEjection)) {
		t.Error("it is never tried again")
	}
}

// The test compares ejections under random request outcomes with a simple model, in which a success
// resets the failure count and an ejection ends only when its time is up.
func TestOnlyConsecutiveFailuresCount(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	e, now := at("a", placement{weight: 1}), time.Now()
	row, until := 0, time.Time{}
	for i := range 2000 {
		now = now.Add(time.Duration(rng.IntN(5)) * time.Second)
		failed := rng.IntN(4) > 0
		row++
		if !failed {
			row = 0
		}
		e.begin()
		if got, want := e.end(now, time.Millisecond, failed), row >= maxFailures && now.After(until); got != want {
			t.Fatalf("request %d: ejectable %t, want %t after %d failures in a row", i, got, want, row)
		} else if got {
			e.eject(now)
			until, row = e.ejectedUntil, maxFailures-1
			if kept := until.Sub(now); kept < minEjection || kept > maxEjection {
				t.Fatalf("request %d: ejected for %v", i, kept)
			}
		}
		if got, want := e.candidate(now).ejected, now.Before(until); got != want {
			t.Fatalf("request %d: ejected %t, want %t", i, got, want)
		}
	}
}
