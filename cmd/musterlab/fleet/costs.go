package fleet

import (
	"context"
	"fmt"
	"math"
)

const idleCost, churnCost, changeCost = "idle: CPU of all members", "churn: CPU of all members", "CPU time per change"

// runCosts measures the members' costs for two fleets of the first size, in turn: light clients and
// wire hosts.
func runCosts(ctx context.Context, o *options) error {
	const light, wire = "light clients", "wire hosts"
	r := o.report
	r.beginTable(fmt.Sprintf("CPU time of the members for %d simulated hosts; %s changes/s", o.sizes[0], number(o.rate)))
	measure := func(column string, adjust func(*fleet)) bool {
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
	hasLight := measure(light, func(*fleet) {})
	hasWire := measure(wire, func(f *fleet) { f.firstWire = o.agents })
	if hasLight && hasWire {
		r.add(
			plain("idle: difference from light clients", 100*math.Abs(ratio(idleCost, wire, light)-1), "%").atMost(10),
			plain("churn: difference from light clients", 100*math.Abs(ratio(churnCost, wire, light)-1), "%").atMost(10),
		)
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
