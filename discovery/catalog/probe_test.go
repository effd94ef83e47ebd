package catalog

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// A probeRig is a catalog on a fake clock, whose instances are described as for fleet. Those with the
// letter x do not answer probes.
type probeRig struct {
	*testing.T
	*Catalog
	dials    atomic.Int64
	watching bool
	seen     []string // the distinct answers that a watcher has got
}

func testProbes(t *testing.T, scope ProbeScope, test func(r *probeRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &probeRig{T: t, watching: true}
		r.Catalog = newCatalog(Config{Probe: scope, OnChange: func(ch Change) {
			if r.watching {
				r.seen = slices.Compact(append(r.seen, traffic(ch.New.Lookup("", "web"), everyInstance)))
			}
		}})
		r.prober = newProber(r.Catalog, func(ctx context.Context, addr string) reach {
			r.dials.Add(1)
			if strings.HasPrefix(addr, "dead") {
				retry.Sleep(ctx, probeTimeout)
				return unreachable
			}
			retry.Sleep(ctx, 5*time.Millisecond)
			return accepted
		})
		defer r.prober.start(t.Context())()
		test(r)
	})
}

// show publishes the instances, and lets the given time pass.
func (r *probeRig) show(words string, d time.Duration) {
	records := fleet(words)
	for k, word := range strings.Fields(words) {
		host := map[bool]string{true: "dead", false: "live"}[strings.Contains(word, "x")]
		records[k].Instance.Endpoints = []registry.Endpoint{{Addr: fmt.Sprint(host, k), Port: 80}}
	}
	r.publish(Change{Old: r.Snapshot(), New: FromRecords(20, records), Services: []ServiceName{simWeb}})
	retry.Sleep(r.Context(), d)
	synctest.Wait()
}

func TestWatcherSeesNoIntermediateAnswers(t *testing.T) {
	for name, c := range map[string]struct{ before, after, want string }{
		"agents crash":          {"p p p p p", "p p ps ps ps", "+++++"},
		"hosts die":             {"p p p p p", "p p psx psx psx", "+++++ ++---"},
		"some of each":          {"p p p p p", "p ps ps psx psx", "+++++ +++--"},
		"a survivor is drained": {"p p pox pox", "p pd pox pox", "++-- +---"},
		"slow, with a firewall": {"px px px px", "px pex pex pex", "++++"},
		"one agent returns":     {"ps ps ps ps", "p ps ps ps", "++++"},
	} {
		testProbes(t, ProbeAll, func(r *probeRig) {
			r.show(c.before, time.Minute)
			r.show(c.after, time.Second/2)
			if got := strings.Join(r.seen, " "); got != c.want {
				r.Errorf("%s: got %s, want %s", name, got, c.want)
			}
		})
	}
}

func TestServersProbeAKeptProgramOnlyAtItsHostsAddress(t *testing.T) {
	for addr, want := range map[string]bool{"10.0.0.1": true, "10.0.0.2": false} {
		endpoints := []registry.Endpoint{{Addr: addr, Port: 80}}
		r := &kept.Record{Instance: registry.Instance{Node: "h1", Owner: "sdk", Endpoints: endpoints}}
		r.HostAddr = "10.0.0.1"
		service := probedService{kept: []*kept.Record{r}}
		if got := service.mayProbe(&Snapshot{}, ProbeHosts, viewOfKept(r)); got != want {
			t.Errorf("%s: got %t, want %t", addr, got, want)
		}
	}
}

func TestNothingIsProbedWithoutNeed(t *testing.T) {
	for name, c := range map[string]struct {
		scope  ProbeScope
		fleet  string
		unused bool
	}{
		"half are confirmed":          {scope: ProbeAll, fleet: "p p ps ps"},
		"the suspects are standbys":   {scope: ProbeAll, fleet: "p pbs pbs"},
		"nobody looks the service up": {scope: ProbeAll, fleet: "p ps ps", unused: true},
		"no agent has that address":   {scope: ProbeHosts, fleet: "p ps ps"},
	} {
		testProbes(t, c.scope, func(r *probeRig) {
			r.watching = !c.unused
			r.show(c.fleet, time.Minute)
			if n := r.dials.Load(); n != 0 {
				r.Errorf("%s: got %d probes", name, n)
			}
		})
	}
}

func TestProbesAreBoundedAndEnd(t *testing.T) {
	testProbes(t, ProbeAll, func(r *probeRig) {
		r.show("p"+strings.Repeat(" ps", 1000), 5*time.Second-1)
		if n, serving := r.dials.Load(), r.Snapshot().Lookup("", "web").Serving; n > 100 || serving != 1001 {
			r.Errorf("after 5 s: got %d probes and %d serving, want at most 100 and all", n, serving)
		}

		r.show("p p p ps", time.Second)
		r.dials.Store(0)
		r.show("p p p ps", time.Hour)
		if n := r.dials.Load(); n != 0 {
			r.Errorf("got %d probes after most hosts had returned", n)
		}
	})
}

func TestProbesForAFilterOutlastOtherChanges(t *testing.T) {
	tagged := func(i *InstanceView) bool { return len(i.Instance.Tags) > 0 }
	testProbes(t, ProbeAll, func(r *probeRig) {
		r.show("p p pt pts pts", time.Second)
		r.Snapshot().Lookup("", "web").Select(tagged)
		synctest.Wait()
		r.show("p p pt pto pto", time.Minute)
		if got := traffic(r.Snapshot().Lookup("", "web").Select(tagged), tagged); got != "+++" {
			r.Errorf("got %s, want all tagged instances", got)
		}
	})
}

func TestSuspectsSayWhyTheyGetTraffic(t *testing.T) {
	for words, want := range map[string]string{
		"p ps":     "not_needed",
		"p ps psx": "accepts unreachable",
		"p pe pex": "accepts in_contact",
		"psx":      "last_resort",
		"po pb":    "other_priority",
	} {
		testProbes(t, ProbeAll, func(r *probeRig) {
			r.show(words, time.Second)
			var got []string
			for _, s := range r.Snapshot().Suspects() {
				got = append(got, s.Reason)
			}
			if !slices.Equal(got, strings.Fields(want)) {
				r.Errorf("%s: got %v, want %s", words, got, want)
			}
		})
	}
}

func TestProbesStayInTheClustersNetwork(t *testing.T) {
	for addr, want := range map[string][2]bool{ // in an ordinary cluster, and in one on loopback
		"10.0.0.1": {true, false}, "2001:db8::1": {true, false},
		"127.0.0.2": {false, true}, "::1": {false, true}, "::ffff:127.0.0.1": {false, true},
		"169.254.1.1": {}, "::ffff:169.254.1.1": {}, "fe80::1": {}, "224.0.0.1": {}, "0.0.0.0": {}, "::": {},
	} {
		ip := netip.MustParseAddr(addr)
		if got := [2]bool{mayDial(ip, false), mayDial(ip, true)}; got != want {
			t.Errorf("%s: got %v, want %v", addr, got, want)
		}
	}
}
