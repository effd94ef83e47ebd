package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// A growth is the part that grows one fleet through several sizes.
type growth struct {
	*fleet
	used, whole *realAgent // probes in the two modes
	baseline    float64    // an agent's memory with 1,000 instances, in MiB
}

func runFleet(ctx context.Context, o *options) error {
	f, err := newFleet(o, "fleet")
	if err != nil {
		return err
	}
	defer f.close()
	if o.follow != followAll {
		f.firstWire = o.agents + o.lightClients
	}
	g, r := &growth{fleet: f}, o.report
	r.beginTable(fmt.Sprintf("Simulated hosts, of which %d are real agents and %d light clients; --follow=%s, %s changes/s", o.agents, o.lightClients, o.follow, number(o.rate)))
	if !r.run(ctx, "baseline", "start", func() error { return g.start(ctx) }) {
		return nil
	}
	if o.wants("baseline") {
		r.run(ctx, "baseline", "memory", func() error { return g.measureBaseline(ctx) })
	}
	measurements := []phase{
		{"idle", g.measureIdle},
		{"churn", g.measureChurn},
		{"common", g.measureCommon},
		{"large", g.measureLarge},
		{"whole-disk", g.measureWholeDisk},
		{"download", g.measureDownload},
		{"leader", f.killLeader},
	}
	column := ""
	for _, size := range o.sizes {
		column = strconv.Itoa(size) + " hosts"
		if o.wants("idle") && !r.run(ctx, column, "floor", func() error { return g.measureFloor(ctx, size) }) {
			return nil
		}
		if !r.run(ctx, column, "grow", func() error { return g.grow(ctx, size) }) {
			return nil
		}
		f.runPhases(ctx, column, measurements)
	}
	f.runPhases(ctx, column, []phase{{"freeze", f.freezeMembers}, {"role", f.changeRole}, {"restart", f.restartAgents}, {"vanish", f.loseHosts}})
	return nil
}

var repeatedPhases = []string{"idle", "churn", "leader"}

type phase struct {
	name string
	run  func(context.Context) error
}

func (f *fleet) runPhases(ctx context.Context, column string, phases []phase) {
	for _, p := range phases {
		runs := 1
		if slices.Contains(repeatedPhases, p.name) {
			runs = f.runs
		}
		for ; runs > 0 && f.wants(p.name); runs-- {
			f.report.run(ctx, column, p.name, func() error {
				if err := f.members.revive(ctx); err != nil { // an earlier phase may have failed
					return err
				}
				return p.run(ctx)
			})
		}
	}
}

// startFirstHosts starts the members and the real agents.
func (f *fleet) startFirstHosts(ctx context.Context) error {
	if err := f.startEnrolling(ctx, slices.Max(f.sizes)); err != nil {
		return err
	}
	if err := f.addExternal(ctx, slots(commonService, serviceSize)); err != nil {
		return err
	}
	return f.addReal(ctx, nil)
}

// start starts a fleet with 1,000 instances.
func (g *growth) start(ctx context.Context) (err error) {
	if err := g.startFirstHosts(ctx); err != nil {
		return err
	}
	if err := g.addLight(ctx, baselineHosts, g.atOnce); err != nil {
		return err
	}
	for _, follow := range slices.Compact([]string{g.follow, followAll}) {
		if g.whole, err = g.addProbe(ctx, follow, false); err != nil {
			return err
		}
		if g.profiles != "" {
			if _, err := g.addProbe(ctx, follow, true); err != nil {
				return err
			}
		}
	}
	g.used = g.probes[0]
	return g.settle(ctx)
}

// measureBaseline measures the agents' memory while their services change about as often as in the
// largest fleet. A higher rate would inflate the baseline.
func (g *growth) measureBaseline(ctx context.Context) error {
	rate := g.rate * baselineHosts / float64(slices.Max(g.sizes))
	if _, err := g.churn(ctx, g.churnTime, g.plan(rate, g.churnTime), nil); err != nil {
		return err
	}
	middle, largest, err := residentOf(g.real)
	if err != nil {
		return err
	}
	g.baseline = middle
	g.report.add(plain("agent's memory, median", middle, "MiB"), plain("agent's memory, largest", largest, "MiB").atMost(45))
	return nil
}

func residentOf(agents []*realAgent) (middle, largest float64, err error) {
	sizes := make([]float64, len(agents))
	for i, a := range agents {
		if sizes[i], err = a.resident(); err != nil {
			return 0, 0, err
		}
	}
	slices.Sort(sizes)
	return sizes[len(sizes)/2], sizes[len(sizes)-1], nil
}

func (g *growth) grow(ctx context.Context, size int) error {
	added := size - g.hosts
	w, err := g.measure(ctx, time.Duration(min(added/10, 15))*time.Second, func() error { return g.addLight(ctx, size, g.atOnce) })
	if err != nil {
		return err
	}
	g.report.note("%v", w)
	g.report.add(plain("instances", float64(firstInstance(size)), ""), plain("time to add the hosts", w.length.Seconds(), "s"))
	if err := errors.Join(g.spread(ctx), g.settle(ctx)); err != nil {
		return err
	}
	return sleep(ctx, g.settleTime)
}

// measureChurn measures the ordinary workload.
func (g *growth) measureChurn(ctx context.Context) error {
	disks, err := readDisks(slices.Concat(g.real, []*realAgent{g.whole}))
	if err != nil {
		return err
	}
	r, err := g.churn(ctx, g.churnTime, g.plan(g.rate, g.churnTime), nil)
	if err != nil {
		return err
	}
	g.report.describe(r.window)
	g.report.note("requests/s per agent: %s", r.counters.describeRequests(float64(g.agentCount())*r.counted.Seconds()))
	g.report.add(
		plain(churnCost, r.serverCores(), "cores"),
		plain("churn: CPU of the generators", r.generators, "cores"),
	)
	g.reportLatency("change", r, ordinary, 250*time.Millisecond)
	middle, largest, err := residentOf(g.real)
	if err != nil {
		return err
	}
	g.report.add(plain("agent's memory, median", middle, "MiB"), plain("agent's memory, largest", largest, "MiB").atMost(45))
	if g.baseline > 0 {
		g.report.add(plain("agent's memory / that with 1,000 instances", middle/g.baseline, "×").atMost(1.15))
	}
	whole, err := g.whole.resident()
	if err != nil {
		return err
	}
	g.report.add(plain("agent's memory under all", whole, "MiB").atMost(250))
	daily, err := dailyWrites(disks[:len(g.real)], g.churnTime)
	if err != nil {
		return err
	}
	// In a smaller fleet, the same rate changes each service more often.
	writes := plain("agent's disk writes a day, mean", daily/1e6, "MB")
	if len(g.truth) >= firstInstance(10_000) {
		writes = writes.atMost(100)
	}
	daily, err = dailyWrites(disks[len(g.real):], g.churnTime)
	g.report.add(writes, plain("agent's disk writes a day under all", daily/1e9, "GB"))
	return err
}

// reportLatency reports the deliveries of one class of services. A limit of zero means no goal.
func (f *fleet) reportLatency(what string, r *run, class service, limit time.Duration) {
	all, missing := r.latencies(class)
	onReal := histogramOf(r.real.Latencies[class])
	f.report.note("%d deliveries, of which %d to real agents (p50 %s ms, p99 %s ms); slowest %s ms; writes began %s ms late (p99)",
		all.Count(), onReal.Count(), number(millis(onReal.Quantile(0.5))), number(millis(onReal.Quantile(0.99))), number(millis(all.Max())), number(millis(r.late)))
	p99 := plain(what+": p99", millis(all.Quantile(0.99)), "ms").during(r.window)
	if all.Count() == 0 {
		p99.value = millis(r.length + f.patience)
	}
	if limit > 0 {
		p99 = p99.atMost(millis(limit))
	}
	f.report.add(
		plain(what+": p50", millis(all.Quantile(0.5)), "ms").during(r.window), p99,
		plain(what+": missing deliveries", float64(missing), "").atMost(0),
		plain(what+": answers without a healthy instance", float64(r.light.Incomplete[class]), "").atMost(0),
	)
}

// measureSpecial changes a special service once a second, beside the ordinary workload.
func (g *growth) measureSpecial(ctx context.Context, s service, what string, limit time.Duration) error {
	r, err := g.churn(ctx, g.specialTime, append(g.plan(g.rate, g.specialTime), g.planSpecial(s, g.specialTime)...), nil)
	if err != nil {
		return err
	}
	g.report.describe(r.window)
	g.reportLatency(what, r, s, limit)
	return nil
}

func (g *growth) measureCommon(ctx context.Context) error {
	return g.measureSpecial(ctx, commonService, "change of a service that every host follows", time.Second)
}

// measureLarge measures the large service. Only light clients follow it, because it fits in no DNS
// answer.
func (g *growth) measureLarge(ctx context.Context) error {
	if _, exists := g.truth[instance{largeService, 0}]; !exists {
		if err := g.addExternal(ctx, slots(largeService, largeSize)); err != nil {
			return err
		}
		err := each(ctx, g.light[:min(len(g.light), g.largeFollowers)], 2, func(host int) error {
			return g.shardOf(host).call(ctx, "Follow", hostSpec{Host: host, Used: []service{largeService}, Wait: g.patience}, new(bool))
		})
		if err != nil {
			return err
		}
		if err := g.settle(ctx); err != nil {
			return err
		}
	}
	return g.measureSpecial(ctx, largeService, "change of a service of 5,000 instances", 250*time.Millisecond)
}

func (g *growth) measureWholeDisk(ctx context.Context) error {
	const rate = 20
	disks, err := readDisks([]*realAgent{g.whole})
	if err != nil {
		return err
	}
	if _, err := g.churn(ctx, g.diskTime, g.plan(rate, g.diskTime), nil); err != nil {
		return err
	}
	daily, err := dailyWrites(disks, g.diskTime)
	if err == nil {
		g.report.add(plain("agent's disk writes a day under all, 20 changes/s", daily/1e9, "GB").atMost(2))
	}
	return err
}

// measureDownload counts all bytes that an agent receives from its restart until it has been
// answering for a while, including TLS.
func (g *growth) measureDownload(ctx context.Context) error {
	probes := slices.Compact([]*realAgent{g.used, g.whole})
	err := each(ctx, probes, 2, func(a *realAgent) error {
		a.downloaded.Store(0)
		if err := a.restart(ctx); err != nil {
			return err
		}
		// An agent answers from its file at once, so wait until its download has ended.
		for before := int64(-1 << 20); a.downloaded.Load() == 0 || a.downloaded.Load()-before > 20_000; {
			before = a.downloaded.Load()
			if err := together(ctx, a.alive, func() error { return sleep(ctx, 3*time.Second) }); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, a := range probes {
		g.report.add(plain("download at an unchanged restart, "+a.name[len("agent-"):], float64(a.downloaded.Load())/1e3, "kB").atMost(100))
	}
	return nil
}

func (f *fleet) agentCount() int { return len(f.real) + len(f.probes) + len(f.light) }

// measureQuiet measures an idle fleet without history.
func (f *fleet) measureQuiet(ctx context.Context) (*window, error) {
	compacted, err := f.members.compact(ctx)
	if err == nil && compacted {
		err = sleep(ctx, f.quietTime)
	}
	if err != nil {
		return nil, err
	}
	if err := f.pauseGC(ctx, f.garbage<<20); err != nil {
		return nil, err
	}
	return f.measure(ctx, f.idleTime, func() error { return sleep(ctx, f.idleTime) })
}

func (g *growth) measureIdle(ctx context.Context) error {
	w, err := g.measureQuiet(ctx)
	if err != nil {
		return err
	}
	floor := g.report.value(floorCost, g.report.column)
	agentSeconds := float64(g.agentCount()) * w.counted.Seconds()
	g.report.describe(w)
	g.report.note("requests/s per agent: %s", w.counters.describeRequests(agentSeconds))
	g.report.add(
		plain("idle: requests per agent", w.counters.sum(requestsMetric)/agentSeconds, "/s").atMost(0.15),
		plain(idleCost, w.serverCores(), "cores"),
		plain("idle: members / bare TLS server", w.serverCores()/floor, "×").atMost(4),
		plain("idle: CPU of the generators", w.generators, "cores"),
	)
	var largest, generators float64
	for _, m := range g.members.list {
		resident, err := m.resident()
		if err != nil {
			return err
		}
		now, err := g.members.scrape(ctx, m)
		if err != nil {
			return err
		}
		g.report.note("%s: %.0f MiB resident, heap %.0f MiB, stacks %.0f MiB, %.0f goroutines, %.0f descriptors", m.name, resident,
			now.sum("go_memstats_heap_alloc_bytes")/(1<<20), now.sum("go_memstats_stack_inuse_bytes")/(1<<20), now.sum("go_goroutines"), now.sum("process_open_fds"))
		largest = max(largest, resident)
	}
	for _, s := range g.shards {
		resident, err := s.resident()
		if err != nil {
			return err
		}
		generators += resident
	}
	g.report.add(plain("member's memory after compaction, largest", largest, "MiB").atMost(1024), plain("memory of the generators", generators, "MiB"))
	return nil
}
