package link

import (
	"flag"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

var costs = flag.Bool("costs", false, "measure what a link costs, which takes a minute")

const oneWay = 40 * time.Millisecond

// This test prints the figures for the table in docs/design/measurements.md, each with its limit.
func TestWhatALinkCosts(t *testing.T) {
	if !*costs {
		t.Skip("make link-costs")
	}
	w := enter(t)
	if w == nil {
		return
	}
	row := func(what string, target, got float64, unit string) {
		fmt.Printf("| %s | %g %s | %.3g %[3]s |\n", what, target, unit, got)
		if got > target {
			t.Errorf("%s: the target is missed", what)
		}
	}
	const instances, changes = 10_000, 300
	us, eu := w.site("us"), w.site("eu")
	us.ctl("dc name us")
	eu.ctl("dc name eu")
	for from := 0; from < instances; from += 50 {
		var ops []sdk.Op
		for n := from; n < from+50; n++ {
			ops = append(ops, registration(fmt.Sprint("s", n%1000), n, fmt.Sprintf("10.2.%d.%d", n/20/250, 1+n/20%250))...)
		}
		eu.write(ops)
	}

	crossed := eu.meter()
	us.start("link eu --data-dir link --from-cacert pki/ca.crt --from https://" + w.delayed(eu.wan+":2379"))
	row("First copy of 10,000 instances, time", 5, us.answers("s999.svc.eu.dc", "10.2.").Seconds(), "s")
	row("First copy of 10,000 instances, traffic", 10, crossed()/1e6, "MB")
	row("A reader's heap per remote instance", 1.5, us.heap("eu")/instances/1e3, "KB")
	t.Logf("per local instance: %.0f B", eu.heap("eu")/instances)

	eu.write(registration("web", 1, "10.3.9.9"))
	us.answers("web.svc.eu.dc", "10.3.9.9")
	crossed = eu.meter()
	var lags []time.Duration
	for n := range changes {
		addr := fmt.Sprintf("10.3.%d.%d", n/100, 100+n%100)
		eu.write(registration("web", 1, addr)[:1])
		written := time.Now()
		for !strings.Contains(us.dig("web.svc.eu.dc"), addr) && time.Since(written) < time.Second {
			<-time.After(time.Millisecond)
		}
		lags = append(lags, time.Since(written)-oneWay)
	}
	row("One changed instance, traffic", 1000, crossed()/changes, "B")
	row("From a change there to DNS here, p99, beyond the one-way delay", 20, p99(lags).Seconds()*1e3, "ms")

	crossed = eu.meter()
	<-time.After(30 * time.Second)
	row("Idle traffic", 200, crossed()/30, "B/s")

	begun, before, n := time.Now(), us.revision(), 0
	for ; time.Since(begun) < 3*time.Second; n++ {
		eu.write(registration("busy", n%100, "10.4.0.1"))
	}
	row(fmt.Sprintf("Log entries here while the source writes %d times a second", n/3), 100, float64(us.revision()-before)/time.Since(begun).Seconds(), "a second")
}

// meter returns a function that reports the bytes that have crossed the site's WAN interface since
// meter was called.
func (s *site) meter() func() float64 {
	total := func() float64 {
		n, err := strconv.ParseFloat(s.sh(`awk '$1 == "%s9:" { printf "%%d", $2 + $10 }' /proc/net/dev`, s.name), 64)
		s.ok(n, err)
		return n
	}
	before := total()
	return func() float64 { return total() - before }
}

// heap loads the registry of dc into a catalog at this site, and returns the catalog's heap size.
func (s *site) heap(dc string) float64 {
	live := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // a second collection empties the sync.Pools
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	before := live()
	c, err := catalog.Open(s.Context(), catalog.Config{Client: s.client})
	s.ok(c, err)
	defer c.Close()
	c.FollowLinks()
	s.ok(c.WaitSynced(s.Context()))
	s.eventually("the catalog has "+dc, func() bool { _, err := c.Snapshot().In(dc); return err == nil })
	return live() - before
}

// delayed returns the address of a proxy to the given address that adds a delay of oneWay in each
// direction.
func (w *world) delayed(to string) string {
	proxy := cluster.NewProxy(oneWay)
	w.Cleanup(proxy.Close)
	w.ok(nil, proxy.Forward("10.8.0.100:0", to))
	return proxy.Endpoints[0]
}
