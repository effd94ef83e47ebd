package fleet

import (
	"context"
	"fmt"
	"math"
	"slices"
)

// addChangingInstances fills a fleet of agents up to 1,000 instances with instances that no agent
// maintains. Only those change.
func (f *fleet) addChangingInstances(ctx context.Context) error {
	f.changeable = instancesOf(f.hosts, baselineHosts)
	return f.addExternal(ctx, slices.Concat(slots(commonService, serviceSize), f.changeable))
}

// runCheck compares the traffic of real agents with that of light clients. Each kind has its own
// cluster, whose members count the traffic, and both get the same changes at the same time.
func runCheck(ctx context.Context, o *options) error {
	var twins [2]*fleet
	for i, name := range []string{"check-real", "check-light"} {
		f, err := newFleet(o, name)
		if err != nil {
			return err
		}
		defer f.close()
		twins[i] = f
	}
	withReal, withLight := twins[0], twins[1]
	both := func(do func(*fleet) error) error { return each(ctx, twins[:], 2, do) }
	r := o.report
	r.beginTable(fmt.Sprintf("Traffic of %d real agents and of %[1]d light clients; --follow=%s", o.agents, o.follow))
	started := r.run(ctx, "idle", "start", func() error {
		if err := both(func(f *fleet) error { return f.startEnrolling(ctx, o.agents) }); err != nil {
			return err
		}
		err := together(ctx, func() error { return withReal.addReal(ctx, nil) }, func() error { return withLight.addLight(ctx, o.agents, o.atOnce) })
		if err != nil {
			return err
		}
		return both(func(f *fleet) error {
			if err := f.addChangingInstances(ctx); err != nil {
				return err
			}
			if err := f.settle(ctx); err != nil {
				return err
			}
			return sleep(ctx, o.settleTime)
		})
	})
	if !started {
		return nil
	}
	const busyRate = 5 // each host then sees as many changes as in a fleet of about 1,000
	for _, rate := range []float64{0, busyRate} {
		column, length := "idle", 2*o.idleTime
		if rate > 0 {
			column, length = "with changes", 2*o.churnTime
		}
		r.run(ctx, column, "traffic", func() error {
			var runs [2]*run
			err := both(func(f *fleet) (err error) {
				runs[slices.Index(twins[:], f)], err = f.churn(ctx, length, f.plan(rate, length), nil)
				return err
			})
			if err == nil {
				reportTraffic(r, runs[0].window, runs[1].window, o.agents)
			}
			return err
		})
	}
	return nil
}

func reportTraffic(r *report, ofReal, ofLight *window, agents int) {
	per := func(w *window) float64 { return float64(agents) * w.counted.Seconds() }
	r.note("requests/s of a real agent:   %s", ofReal.counters.describeRequests(per(ofReal)))
	r.note("requests/s of a light client: %s", ofLight.counters.describeRequests(per(ofLight)))
	for _, m := range []struct{ name, metric string }{{"requests", requestsMetric}, {"bytes sent", receivedMetric}, {"bytes received", sentMetric}} {
		a, b := ofReal.counters.sum(m.metric)/per(ofReal), ofLight.counters.sum(m.metric)/per(ofLight)
		r.add(plain(m.name+": real agent", a, "/s"), plain(m.name+": light client", b, "/s"), plain(m.name+": difference", 100*math.Abs(b-a)/a, "%").atMost(10))
	}
}
