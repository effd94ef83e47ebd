package fleet

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/load/histogram"
)

// A run is the result of carrying out a plan.
type run struct {
	*window
	real, light deliveries
}

// plan schedules changes of ordinary instances.
func (f *fleet) plan(rate float64, length time.Duration) []change {
	return f.truth.plan(f.random, f.changeable, rate, length)
}

// planSpecial schedules one change a second of a special service.
func (f *fleet) planSpecial(s service, length time.Duration) []change {
	return f.truth.plan(f.random, slots(s, serviceSize), 1, length)
}

// churn makes the changes, and measures for at least the given time. It calls event, if not nil, at
// the start of the schedule. It fails unless every change is stored and known to all its followers.
func (f *fleet) churn(ctx context.Context, length time.Duration, changes []change, event func() error) (*run, error) {
	slices.SortStableFunc(changes, func(a, b change) int { return cmp.Compare(a.At, b.At) })
	if err := f.pauseGC(ctx, f.garbage<<20); err != nil {
		return nil, err
	}
	var before reading
	if err := f.readCounters(ctx, &before); err != nil {
		return nil, err
	}
	sizes := map[service]int{}
	for i := range f.truth {
		sizes[i.Service]++
	}
	// The lead lets generators prepare, and blocking queries begin.
	start := time.Now().Add(500*time.Millisecond + time.Duration(f.hosts)*100*time.Microsecond)
	if err := f.tellShards(ctx, "Begin", schedule{start, changes, sizes}); err != nil {
		return nil, err
	}
	background, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	plan := byService(changes)
	var trackers []*tracker
	for _, a := range f.real {
		t := newTracker(start, plan, a.used)
		trackers = append(trackers, t)
		wg.Go(func() { a.follow(background, t) })
	}
	var late []time.Duration
	wg.Go(func() { late = f.writeExternal(background, start, changes) })

	if err := sleep(ctx, time.Until(start)-100*time.Millisecond); err != nil {
		return nil, err
	}
	w, err := f.measureFrom(ctx, before, length, func() error {
		if err := sleep(ctx, time.Until(start)); err != nil {
			return err
		}
		if event != nil {
			if err := event(); err != nil {
				return err
			}
		}
		return sleep(ctx, time.Until(start.Add(length)))
	})
	if err != nil {
		return nil, err
	}
	for deadline := time.Now().Add(f.patience); time.Now().Before(deadline); {
		hosts, err := f.countOnShards(ctx, "Awaiting")
		if err != nil {
			return nil, err
		}
		if hosts == 0 && !slices.ContainsFunc(trackers, func(t *tracker) bool { return !t.complete() }) {
			break
		}
		_ = sleep(ctx, 250*time.Millisecond) // the next call returns the error
	}
	stop()
	wg.Wait()

	r := &run{window: w, real: newDeliveries(), light: newDeliveries()}
	for _, t := range trackers {
		t.addTo(r.real)
	}
	for _, s := range f.shards {
		var o outcome
		if err := s.call(ctx, "End", none{}, &o); err != nil {
			return nil, err
		}
		r.light.merge(o.Deliveries)
		late = append(late, o.Late...)
	}
	w.timed, w.late = true, histogramOf(late).Quantile(0.99)
	return r, f.audit(ctx, changes)
}

// writeExternal makes the changes of the instances that no light client maintains. It returns how
// long after its schedule each write began. Failed writes are repeated until ctx ends.
func (f *fleet) writeExternal(ctx context.Context, start time.Time, changes []change) (late []time.Duration) {
	var wg sync.WaitGroup
	defer wg.Wait()
	previous := map[instance]chan struct{}{}
	for _, c := range changes {
		if host := c.Instance.host(); host >= 0 && host < f.hosts {
			continue
		}
		if sleep(ctx, time.Until(start.Add(c.At))) != nil {
			break
		}
		late = append(late, time.Since(start.Add(c.At)))
		earlier, done := previous[c.Instance], make(chan struct{})
		previous[c.Instance] = done
		wg.Go(func() {
			defer close(done)
			if earlier != nil {
				<-earlier
			}
			// A write that never succeeds shows as missing deliveries.
			_ = poll(ctx, startTimeout, 50*time.Millisecond, func(ctx context.Context) error { return f.write(ctx, truth{c.Instance: c.Version}) })
		})
	}
	return late
}

func histogramOf(lists ...[]time.Duration) *histogram.Histogram {
	h := new(histogram.Histogram)
	for _, list := range lists {
		for _, d := range list {
			h.Add(d)
		}
	}
	return h
}

// latencies returns the latencies of a class of services at all followers, and the number of missing
// deliveries.
func (r *run) latencies(class service) (h *histogram.Histogram, missing int) {
	return histogramOf(r.real.Latencies[class], r.light.Latencies[class]), r.real.Missing[class] + r.light.Missing[class]
}
