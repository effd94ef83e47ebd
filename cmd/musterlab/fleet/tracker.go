package fleet

import (
	"slices"
	"sync"
	"time"
)

// deliveries holds the latencies of the changes that reached their followers, and counts those that
// did not. The keys are classes of services.
type deliveries struct {
	Latencies map[service][]time.Duration
	Missing   map[service]int
	// Incomplete counts the answers of simulated hosts that lacked a healthy instance.
	Incomplete map[service]int
}

// ordinary is the class of all services that are not special.
const ordinary service = 0

func (s service) class() service { return min(s, ordinary) }

func newDeliveries() deliveries {
	return deliveries{map[service][]time.Duration{}, map[service]int{}, map[service]int{}}
}

func (d deliveries) merge(o deliveries) {
	for class, l := range o.Latencies {
		d.Latencies[class] = append(d.Latencies[class], l...)
	}
	for class, n := range o.Missing {
		d.Missing[class] += n
	}
	for class, n := range o.Incomplete {
		d.Incomplete[class] += n
	}
}

// byService groups changes, and keeps their order.
func byService(changes []change) map[service][]change {
	groups := map[service][]change{}
	for _, c := range changes {
		groups[c.Instance.Service] = append(groups[c.Instance.Service], c)
	}
	return groups
}

// A tracker records when the changes of one plan reach one follower. It is safe for concurrent use.
type tracker struct {
	start time.Time
	sizes map[service]int // the numbers of healthy instances; shared

	mu      sync.Mutex
	pending map[service][]change // in the order of their schedule
	done    deliveries
}

func newTracker(start time.Time, plan map[service][]change, used []service) *tracker {
	t := &tracker{start: start, pending: map[service][]change{}, done: newDeliveries()}
	for _, s := range used {
		if len(plan[s]) > 0 {
			t.pending[s] = slices.Clone(plan[s])
		}
	}
	return t
}

// observe records the follower's answer for a service. The function version returns -1 for an
// instance that the answer lacks. A version also delivers all earlier versions.
func (t *tracker) observe(s service, now time.Time, version func(instance) int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	elapsed := now.Sub(t.start)
	left := slices.DeleteFunc(t.pending[s], func(c change) bool {
		if c.At > elapsed || version(c.Instance) < c.Version {
			return false
		}
		t.done.Latencies[s.class()] = append(t.done.Latencies[s.class()], elapsed-c.At)
		return true
	})
	if len(left) == 0 {
		delete(t.pending, s)
	} else {
		t.pending[s] = left
	}
}

// count records the number of instances in the follower's answer for a service.
func (t *tracker) count(s service, serving int) {
	if serving < t.sizes[s] {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.done.Incomplete[s.class()]++
	}
}

// observePorts is like observe for an answer that lists only ports.
func (t *tracker) observePorts(s service, now time.Time, ports []int) {
	t.observe(s, now, func(i instance) int {
		for _, port := range ports {
			if slot, version := splitPort(port); slot == i.Slot {
				return version
			}
		}
		return -1
	})
}

// awaited returns the schedule of the first undelivered change of each service.
func (t *tracker) awaited() map[service]time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := map[service]time.Time{}
	for s, changes := range t.pending {
		first[s] = t.start.Add(changes[0].At)
	}
	return first
}

func (t *tracker) complete() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.pending) == 0
}

// addTo adds the deliveries so far to d, and counts the others as missing.
func (t *tracker) addTo(d deliveries) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d.merge(t.done)
	for s, changes := range t.pending {
		d.Missing[s.class()] += len(changes)
	}
}
