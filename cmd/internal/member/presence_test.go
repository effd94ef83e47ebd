package member

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry/sweep"
)

// A trackerRig has one host, whose connection the test controls.
type trackerRig struct {
	*presenceTracker
	a          *trackedHost
	start, now time.Time
	deadSince  time.Time // zero while the host answers
	closed     bool
	probes     int
}

func newTrackerRig(ttl time.Duration, others int) *trackerRig {
	g := &trackerRig{presenceTracker: newPresenceTracker(), start: time.Unix(1e9, 0)}
	g.now = g.start
	for i := range others {
		g.join(&trackedHost{lease: int64(2 + i), silence: func() (time.Duration, bool) { return 0, true }}, ttl, g.now)
	}
	g.a = &trackedHost{lease: 1, probe: func() { g.probes++ }, silence: func() (time.Duration, bool) {
		if g.deadSince.IsZero() {
			return 0, !g.closed
		}
		return g.now.Sub(g.deadSince), !g.closed
	}}
	g.join(g.a, ttl, g.now)
	return g
}

// untilMissing returns how long it takes until the host is missing, or 0 if limit passes first.
func (g *trackerRig) untilMissing(limit time.Duration) time.Duration {
	for began := g.now; g.now.Sub(began) < limit; {
		g.now = g.now.Add(presenceEvery)
		if missing, _ := g.check(g.now); len(missing) > 0 {
			g.settle(missing)
			return g.now.Sub(began)
		}
	}
	return 0
}

func TestRollFindsMissingHosts(t *testing.T) {
	const s = time.Second
	silence := func(g *trackerRig) { g.deadSince = g.now }
	crash := func(g *trackerRig) { g.closed = true; g.leave(g.a, false, g.now) }
	for _, c := range []struct {
		name   string
		ttl    time.Duration
		others int
		event  func(*trackerRig)
		want   time.Duration
	}{
		{"nothing happens", 30 * s, 0, func(*trackerRig) {}, 0},
		{"silence", 30 * s, 0, silence, 5250 * time.Millisecond},
		{"a crash", 30 * s, 0, crash, 3 * s},
		{"a short TTL does not hasten it", 5 * s, 0, crash, 3 * s},
		{"silence with a long TTL", 120 * s, 0, silence, 17250 * time.Millisecond},
		{"a crash with a long TTL", 120 * s, 0, crash, 12 * s},
		{"silence among many hosts", 30 * s, maxFastProbedHosts, silence, 9250 * time.Millisecond},
		{"a crash among many hosts", 30 * s, maxFastProbedHosts, crash, 7 * s},
		{"a goodbye", 30 * s, 0, func(g *trackerRig) { g.closed = true; g.leave(g.a, true, g.now) }, 0},
		{"the loss of a proxy", 30 * s, 0, func(g *trackerRig) { g.a.proxied = true; crash(g) }, 0},
		{"a move to another member", 30 * s, 0, func(g *trackerRig) { g.leave(g.a, false, g.now) }, 0},
		{"a return", 30 * s, 0, func(g *trackerRig) {
			crash(g)
			g.join(&trackedHost{lease: 1, silence: func() (time.Duration, bool) { return 0, true }}, 30*s, g.now)
		}, 0},
		{"a short interruption", 30 * s, 0, func(g *trackerRig) {
			silence(g)
			g.untilMissing(5 * s)
			g.deadSince = time.Time{}
		}, 0},
		{"silence while the member is cut off", 30 * s, 0, func(g *trackerRig) {
			silence(g)
			g.doubt(g.now.Add(4 * s))
		}, 0},
		{"a break that is found after a pause", 30 * s, 0, func(g *trackerRig) {
			g.doubt(g.now.Add(-s / 2))
			crash(g)
		}, 0},
		{"the end of a silent connection", 30 * s, 0, func(g *trackerRig) {
			silence(g)
			g.untilMissing(10 * s)
			crash(g)
		}, 0},
	} {
		g := newTrackerRig(c.ttl, c.others)
		g.untilMissing(10 * s)
		c.event(g)
		if got := g.untilMissing(time.Minute); got != c.want {
			t.Errorf("%s: missing after %v, want %v", c.name, got, c.want)
		}
		if again := g.untilMissing(time.Minute); again != 0 || g.probes > 1 {
			t.Errorf("%s: missing again after %v, with %d probes", c.name, again, g.probes)
		}
	}
}

func TestRollTellsOtherMembersWhomItHears(t *testing.T) {
	g := newTrackerRig(30*time.Second, 1)
	g.deadSince = g.now.Add(-time.Minute)
	const ids = "\x00\x00\x00\x00\x00\x00\x00\x01" + "\x00\x00\x00\x00\x00\x00\x00\x02" + "\x00\x00\x00\x00\x00\x00\x00\x03"
	if heard, ok := parseLeases(g.answer([]byte(sweep.PresenceQuery + ids))); !ok || len(heard) != 1 || heard[0] != 2 {
		t.Errorf("got %v, %t, want only lease 2", heard, ok)
	}
	if got := g.answer([]byte(`{"health":true}`)); got != nil {
		t.Errorf("another question got the answer %q", got)
	}
}

func TestAgentsAndRegistrarsHaveTheirOwnFastPlaces(t *testing.T) {
	for _, manyAreRegistrars := range []bool{false, true} {
		tracker, now := newPresenceTracker(), time.Unix(1e9, 0)
		join := func(lease int64, registrar bool) *trackedHost {
			h := &trackedHost{lease: lease, registrar: registrar}
			tracker.join(h, 30*time.Second, now)
			return h
		}

		var many []*trackedHost
		for lease := range int64(1000) {
			many = append(many, join(lease, manyAreRegistrars), join(lease, manyAreRegistrars))
		}
		if h := join(-1, !manyAreRegistrars); h.idle == slowProbeAfter {
			t.Errorf("registrar=%t: probed slowly because of the other kind", h.registrar)
		}
		if h := join(-2, manyAreRegistrars); h.idle != slowProbeAfter {
			t.Errorf("registrar=%t: probed after %v among 1,000 of its kind", h.registrar, h.idle)
		}

		for _, h := range many {
			tracker.leave(h, true, now)
		}
		if h := join(-3, manyAreRegistrars); h.idle == slowProbeAfter {
			t.Errorf("registrar=%t: probed slowly after the others have left", h.registrar)
		}
	}
}
