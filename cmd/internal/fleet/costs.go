package fleet

import (
	"context"
	"fmt"
	"math"
	"time"
)

const idleCost, churnCost, changeCost = "idle: CPU of all members", "churn: CPU of all members", "CPU time per change"

// runCosts measures the members' costs for three fleets of the first size, in turn: light clients,
// wire hosts, and wire hosts with the previous release.
func runCosts(ctx context.Context, o *options) error {
	const light, wire, previous = "light clients", "wire hosts", "previous release"
	r := o.report
	r.beginTable(fmt.Sprintf("CPU time of the members for %d simulated hosts; %s changes/s", o.sizes[0], number(o.rate)))
	measure := func(column string, o *options, adjust func(*fleet)) bool {
		return r.run(ctx, column, "costs", func() error {
			f, err := newFleet(o, "costs-"+r.phaseSlug())
			if err != nil {
				return err
			}
			defer f.close()
			adjust(f)
			return f.measureCosts(ctx)
		})
	}
	ratio := func(name, a, b string) float64 { return r.value(name, a) / r.value(name, b) }
	hasLight := measure(light, o, func(*fleet) {})
	hasWire := measure(wire, o, func(f *fleet) { f.firstWire = o.agents })
	if hasLight && hasWire {
		r.add(
			plain("idle: difference from light clients", 100*math.Abs(ratio(idleCost, wire, light)-1), "%").atMost(10),
			plain("churn: difference from light clients", 100*math.Abs(ratio(churnCost, wire, light)-1), "%").atMost(10),
		)
	}
	before := *o
	// A host of that release rereads its records within a minute of a change.
	before.muster, before.quietTime = o.previous, o.quietTime+time.Minute
	if o.previous != "" && measure(previous, &before, func(f *fleet) { f.firstWire, f.released = o.agents, true }) && hasWire {
		r.add(plain("CPU time per change of this release / that of the previous", ratio(changeCost, wire, previous), "×").atMost(0.4))
	}
	return nil
}

func (f *fleet) measureCosts(ctx context.Context) error {
	if err := f.startFirstHosts(ctx); err != nil {
		return err
	}
	if err := f.addLight(ctx, f.sizes[0], f.atOnce); err != nil {
		return err
	}
	if err := f.settle(ctx); err != nil {
		return err
	}
	for range f.runs {
		w, err := f.measureQuiet(ctx)
		if err != nil {
			return err
		}
		f.report.describe(w)
		f.report.add(plain(idleCost, w.serverCores(), "cores"))
	}
	idle := f.report.value(idleCost, f.report.column)
	for range f.runs {
		r, err := f.churn(ctx, f.churnTime, f.plan(f.rate, f.churnTime), nil)
		if err != nil {
			return err
		}
		f.report.describe(r.window)
		f.report.note("requests/s per agent: %s", r.counters.describeRequests(float64(f.agentCount())*r.counted.Seconds()))
		f.report.add(plain(churnCost, r.serverCores(), "cores"), plain(changeCost, 1000*(r.serverCores()-idle)/f.rate, "ms"))
	}
	return nil
}
