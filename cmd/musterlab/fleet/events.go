package fleet

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"
)

const leasesLost = ": leases lost"

// withLeases runs an event, and reports the leases that it has cost beyond the expected number. A
// lease that was marked as suspect counts as lost, even if it was renewed later.
func (f *fleet) withLeases(ctx context.Context, what string, expected int, event func() (*window, error)) error {
	before, rev, err := f.members.healthyLeases(ctx, 0)
	if err != nil {
		return err
	}
	w, err := event()
	if err != nil {
		return err
	}
	after, _, err := f.members.healthyLeases(ctx, rev)
	if err != nil {
		return err
	}
	lost := 0
	for id := range before {
		if !after[id] {
			lost++
		}
	}
	if lost < expected {
		return fmt.Errorf("only %d of the %d vanished hosts have lost their leases: raise --lease-wait", lost, expected)
	}
	hosts := float64(f.agentCount())
	f.report.describe(w)
	f.report.note("requests per host: %s", w.counters.describeRequests(hosts))
	f.report.add(
		plain(what+leasesLost, float64(lost-expected), "").atMost(0).during(w),
		plain(what+": password hashes", w.counters.hashes(), ""),
		plain(what+": listings and whole topics per host", w.counters.listings()/hosts, ""),
		plain(what+": download per host", w.counters.sum(sentMetric)/hosts/1e3, "kB"),
		plain(what+": CPU time of all members", w.serverCores()*w.length.Seconds(), "s"),
	)
	return nil
}

// measureOutage runs an outage during the ordinary workload. A host counts as current once it has a
// change of the common service, which is made shortly after the outage has lasted for the given
// time. The result counts from that time too, and is no less than the longest delay of any change.
func (f *fleet) measureOutage(ctx context.Context, what string, length time.Duration, outage func() error) error {
	return f.withLeases(ctx, what, 0, func() (*window, error) {
		const delay = 300 * time.Millisecond // a killed member must be dead before the change
		marker := f.planSpecial(commonService, time.Second)
		marker[0].At = length + delay
		r, err := f.churn(ctx, length+f.leaseWait, append(f.plan(f.rate, length+f.leaseWait), marker...), outage)
		if err != nil {
			return nil, err
		}
		h, missing := r.latencies(commonService)
		others, _ := r.latencies(ordinary)
		current := max(delay+h.Max(), others.Max()-length)
		if missing > 0 {
			current = f.leaseWait + f.patience
			f.report.note("%d hosts have not become current", missing)
		}
		goal := 20.0
		if f.hosts <= 1000 && length == 0 {
			goal = 5
		}
		f.report.add(plain(what+": time until all hosts are current", current.Seconds(), "s").atMost(goal).during(r.window))
		f.reportLatency(what+": change", r, ordinary, 0)
		return r.window, sleep(ctx, min(current, f.leaseWait)) // the leases' clock may have stood still
	})
}

// killLeader kills the leader. After the measurement it restarts that member, and spreads the wire
// hosts over all members again.
func (f *fleet) killLeader(ctx context.Context) error {
	leader, err := f.members.leader(ctx)
	if err != nil {
		return err
	}
	if err := f.measureOutage(ctx, "leader killed", 0, func() error { return f.members.stop(ctx, leader, syscall.SIGKILL) }); err != nil {
		return err
	}
	if err := f.members.revive(ctx); err != nil {
		return err
	}
	return f.spread(ctx)
}

// spread returns the wire hosts to their first members, so that each member has a third of them.
func (f *fleet) spread(ctx context.Context) error {
	return f.forLight(ctx, "spread", f.light, f.atOnce, "Return", func(host int) any { return host })
}

const freezeTime = 15 * time.Second

// freeze stops all members for a while, as a stall of their hypervisor would.
func (f *fleet) freeze(ctx context.Context) error {
	signalAll := func(signal syscall.Signal) {
		for _, m := range f.members.list {
			m.signal(signal)
		}
	}
	signalAll(syscall.SIGSTOP)
	defer signalAll(syscall.SIGCONT)
	return sleep(ctx, freezeTime)
}

func (f *fleet) freezeMembers(ctx context.Context) error {
	return f.measureOutage(ctx, "all members frozen for 15 s", freezeTime, func() error { return f.freeze(ctx) })
}

// changeRole changes a role that no host has, during the ordinary workload.
func (f *fleet) changeRole(ctx context.Context) error {
	const what = "role changed"
	return f.withLeases(ctx, what, 0, func() (*window, error) {
		r, err := f.churn(ctx, f.leaseWait, f.plan(f.rate, f.leaseWait), func() error {
			return f.members.run(ctx, "role add unrelated", "role grant-permission unrelated read /unrelated/ --prefix")
		})
		if err != nil {
			return nil, err
		}
		f.reportLatency(what+": change", r, ordinary, 0)
		return r.window, nil
	})
}

// restartAgents restarts all real agents and light clients. It leaves out the probes: an agent
// without instances takes a new lease at each start, and the old one would count as lost.
func (f *fleet) restartAgents(ctx context.Context) error {
	what := "all agents restarted"
	if f.restartAtOnce < len(f.light) {
		what += fmt.Sprintf(", %d at a time", f.restartAtOnce)
	}
	if err := f.pauseGC(ctx, 0); err != nil {
		return err
	}
	return f.withLeases(ctx, what, 0, func() (*window, error) {
		return f.measure(ctx, f.leaseWait, func() error {
			began := time.Now()
			err := together(ctx,
				func() error {
					return each(ctx, f.real, f.agents, func(a *realAgent) error { return a.restart(ctx) })
				},
				func() error {
					return f.forLight(ctx, "restarted", f.light, f.restartAtOnce, "Restart", func(host int) any { return host })
				})
			if err != nil {
				return err
			}
			if err := f.settle(ctx); err != nil {
				return err
			}
			// Every host is registered again, so a lost lease has been replaced by now. The old
			// one shows as lost once it has expired.
			f.report.add(plain(what+": time until all hosts are current", time.Since(began).Seconds(), "s"))
			return sleep(ctx, f.leaseWait)
		})
	})
}

// loseHosts cuts off a fifth of the hosts during the ordinary workload.
func (f *fleet) loseHosts(ctx context.Context) error {
	const what = "20 % of the hosts vanished"
	var gone []int
	for k := range min(f.hosts/5, len(f.light)) {
		gone = append(gone, f.light[k*len(f.light)/min(f.hosts/5, len(f.light))])
	}
	return f.withLeases(ctx, what, len(gone), func() (*window, error) {
		f.light = slices.DeleteFunc(f.light, func(host int) bool { _, found := slices.BinarySearch(gone, host); return found })
		for _, host := range gone {
			for _, i := range instancesOf(host, host+1) {
				delete(f.truth, i)
			}
		}
		f.changeable = slices.DeleteFunc(f.changeable, func(i instance) bool { _, exists := f.truth[i]; return !exists })
		r, err := f.churn(ctx, f.leaseWait, f.plan(f.rate, f.leaseWait), func() error { return f.tellShards(ctx, "Vanish", gone) })
		if err != nil {
			return nil, err
		}
		f.reportLatency(what+": change", r, ordinary, 0)
		return r.window, nil
	})
}
