package member

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/presence"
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

func liveHost(hello presence.Hello) *trackedHost {
	return &trackedHost{Hello: hello, silence: func() (time.Duration, bool) { return 0, true }}
}

func newTrackerRig(hello presence.Hello, ttl time.Duration, others int) *trackerRig {
	g := &trackerRig{presenceTracker: newPresenceTracker(), start: time.Unix(1e9, 0)}
	g.now = g.start
	for i := range others {
		g.join(liveHost(presence.Hello{Lease: int64(2 + i)}), ttl, g.now)
	}
	hello.Lease = 1
	g.a = &trackedHost{Hello: hello, probe: func() { g.probes++ }, silence: func() (time.Duration, bool) {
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
	crash := func(g *trackerRig) { g.closed = true; g.leave(g.a, presence.Broken, g.now) }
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
		{"a goodbye", 30 * s, 0, func(g *trackerRig) { g.closed = true; g.leave(g.a, presence.Goodbye, g.now) }, 0},
		{"the loss of a proxy", 30 * s, 0, func(g *trackerRig) { g.a.proxied = true; crash(g) }, 0},
		{"a move to another member", 30 * s, 0, func(g *trackerRig) { g.leave(g.a, presence.Broken, g.now) }, 0},
		{"a return", 30 * s, 0, func(g *trackerRig) {
			crash(g)
			g.join(liveHost(presence.Hello{Lease: 1}), 30*s, g.now)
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
		g := newTrackerRig(presence.Hello{}, c.ttl, c.others)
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
	g := newTrackerRig(presence.Hello{}, 30*time.Second, 1)
	g.deadSince = g.now.Add(-time.Minute)
	const ids = "\x00\x00\x00\x00\x00\x00\x00\x01" + "\x00\x00\x00\x00\x00\x00\x00\x02" + "\x00\x00\x00\x00\x00\x00\x00\x03"
	heard, ok := parseLeases(sweep.PresenceQuery, g.answer([]byte(sweep.PresenceQuery+ids)))
	if !ok || len(heard) != 1 || heard[0] != 2 {
		t.Errorf("got %v, %t, want only lease 2", heard, ok)
	}
	if got := g.answer([]byte(`{"health":true}`)); got != nil {
		t.Errorf("another question got the answer %q", got)
	}
}

func TestOnlyADeathOrSilenceCountsAgainstProgramsAndRegistrars(t *testing.T) {
	const ms = time.Millisecond
	program, registrar := presence.Hello{Program: true}, presence.Hello{Registrar: true}
	relayed := presence.Hello{Program: true, Relayed: true}
	silence := func(g *trackerRig) { g.deadSince = g.now }
	ends := func(end presence.End) func(*trackerRig) {
		return func(g *trackerRig) { g.closed = !g.a.Relayed; g.leave(g.a, end, g.now) }
	}
	lost := ends(presence.Lost)
	remote := func(event func(*trackerRig)) func(*trackerRig) {
		return func(g *trackerRig) { g.a.proxied = true; event(g) }
	}
	for _, c := range []struct {
		name  string
		hello presence.Hello
		event func(*trackerRig)
		want  time.Duration
	}{
		{"a program dies", program, lost, 500 * ms},
		{"a registrar dies", registrar, lost, 3000 * ms},
		{"a registrar dies with its command", presence.Hello{Registrar: true, Program: true}, lost, 500 * ms},
		{"a program's connection is reset", program, ends(presence.Broken), 0},
		{"a registrar's connection is reset", registrar, ends(presence.Broken), 0},
		{"a program's host dies", program, silence, 5250 * ms},
		{"a registrar's host dies", registrar, silence, 5250 * ms},
		{"a relayed program dies", relayed, lost, 500 * ms},
		{"a relayed program's host dies", relayed, silence, 5250 * ms},
		{"the relay restarts", relayed, ends(presence.Broken), 0},
		{"a gateway's host dies", relayed, remote(silence), 0},
		{"a program dies behind a gateway", relayed, remote(lost), 500 * ms},
		{"a host dies behind a gateway", relayed, remote(ends(presence.Silent)), 250 * ms},
		{"a program dies during an election", program, func(g *trackerRig) { lost(g); g.doubt(g.now) }, 1000 * ms},
		{"a successor adopts the lease", program, func(g *trackerRig) {
			lost(g)
			g.join(liveHost(presence.Hello{Lease: 1, Program: true}), time.Minute, g.now)
		}, 0},
		{"another announcement with the lease has ended", program, func(g *trackerRig) {
			other := liveHost(presence.Hello{Lease: 1, Program: true})
			g.join(other, time.Minute, g.now)
			g.leave(other, presence.Goodbye, g.now)
			lost(g)
		}, 500 * ms},
	} {
		g := newTrackerRig(c.hello, 15*time.Second, maxFastProbedHosts)
		g.untilMissing(10 * time.Second)
		c.event(g)
		if got := g.untilMissing(time.Minute); got != c.want {
			t.Errorf("%s: missing after %v, want %v", c.name, got, c.want)
		}
	}
}

func TestOnlyAgentsTakeTheFastPlacesOfAgents(t *testing.T) {
	tracker, now := newPresenceTracker(), time.Unix(1e9, 0)
	join := func(hello presence.Hello) *trackedHost {
		h := liveHost(hello)
		tracker.join(h, 30*time.Second, now)
		return h
	}
	var agents []*trackedHost
	for lease := range int64(1000) {
		join(presence.Hello{Lease: 1000 + lease, Registrar: true})
		agents = append(agents, join(presence.Hello{Lease: lease}), join(presence.Hello{Lease: lease}))
		if slow := agents[len(agents)-1].idle == slowProbeAfter; slow != (lease >= maxFastProbedHosts) {
			t.Fatalf("agent %d: slow is %t", lease, slow)
		}
	}
	for _, h := range agents {
		tracker.leave(h, presence.Goodbye, now)
	}
	if join(presence.Hello{Lease: -1}).idle == slowProbeAfter {
		t.Error("an agent is probed slowly after the others have left")
	}
}

func TestMembersLearnOfEachOthersDirectRegistrars(t *testing.T) {
	withMember(t, func(f *memberFixture) {
		other := newPresenceTracker()
		m := f.newMarker([]fakePeer{func(_ context.Context, q []byte) ([]byte, error) {
			return other.sidecars.answer(q), nil
		}})
		ctx, cancel := context.WithCancel(f.Context())
		defer cancel()
		go m.tracker.sidecars.share(ctx, m.node, m.tracker.ownSidecars)
		want := func(when string, after time.Duration, leases ...int64) {
			for range after / time.Second {
				f.wait(time.Second)
			}
			if got := other.SidecarLeases(); !slices.Equal(got, leases) {
				f.Errorf("%s: got %v, want %v", when, got, leases)
			}
		}

		direct := liveHost(presence.Hello{Lease: f.keptLease(), Registrar: true})
		proxied := liveHost(presence.Hello{Lease: f.keptLease(), Registrar: true})
		proxied.proxied = true
		for _, h := range []*trackedHost{
			direct, proxied, liveHost(presence.Hello{Lease: f.keptLease(), Registrar: true, Relayed: true}),
			liveHost(presence.Hello{Lease: f.keptLease(), Program: true}),
		} {
			m.tracker.join(h, testTTL, time.Now())
		}
		want("at first", time.Second, direct.Lease)
		other.sidecars.answer(formatLeases(sidecarsLeft, []int64{direct.Lease}))
		want("after the other has forgotten it", repeatSidecars+time.Second, direct.Lease)
		m.tracker.leave(direct, presence.Goodbye, time.Now())
		want("after a goodbye", time.Second)
	})
}
