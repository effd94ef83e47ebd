package binding

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	recognizeTimeout = 2 * time.Second

	unrecognized = "the client's stored data does not match that cluster, and that cluster does not answer at a majority of the endpoints"
)

// Endpoints records where a cluster was last seen.
type Endpoints struct {
	// Known lists the endpoints at which the cluster was reached.
	Known []string `json:"known_endpoints"`
	// Configured is the sorted list of all endpoints that were configured when the cluster was last
	// seen.
	Configured []string `json:"endpoints"`
}

// Origin describes the cluster from which a client's stored data came. The zero value means
// unknown.
type Origin struct {
	Identity  Identity
	Endpoints Endpoints
	// Recognize compares the stored data with the cluster at an endpoint. It is used only if the
	// stored data does not record which cluster it came from. A Strict binding then chooses a
	// cluster in this order of preference:
	//
	//   - a cluster that matches the data;
	//   - a cluster that answers at a majority of all endpoints;
	//   - a cluster for which Recognize returns Plausible.
	Recognize func(ctx context.Context, endpoint string) Evidence
}

// Evidence is the result of comparing stored data with a cluster.
type Evidence int

const (
	// NoMatch means that the data came from another cluster, or that the comparison failed.
	NoMatch Evidence = iota
	// Plausible means that the data neither identifies the cluster nor rules it out.
	Plausible
	// Match means that the data came from the cluster.
	Match
)

// Endpoints returns where the bound cluster was last seen.
func (b *Binding) Endpoints() Endpoints {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.endpointsLocked()
}

func (b *Binding) endpointsLocked() Endpoints {
	return Endpoints{slices.Sorted(maps.Keys(b.mu.known)), slices.Clone(b.mu.configured)}
}

// restore sets the endpoints of a binding that is not in use yet.
func (b *Binding) restore(e Endpoints) {
	b.mu.configured = e.Configured
	for _, endpoint := range e.Known {
		b.mu.known[endpoint] = true
	}
}

// chooseFirst chooses the cluster for a binding that has none yet. It returns the zero Identity if
// no cluster can be chosen yet. It also reports whether the stored data matches the chosen cluster.
func (b *Binding) chooseFirst(ctx context.Context, s Survey) (id Identity, recognized bool) {
	largest := s.largest()
	if b.recognize == nil || s.Count(largest) == len(s.endpoints) {
		return largest, false
	}
	ctx, cancel := context.WithTimeout(ctx, recognizeTimeout)
	defer cancel()
	var by [Match + 1]Survey
	for i := range by {
		by[i] = Survey{s.endpoints, map[string]Answer{}}
	}
	var mu sync.Mutex
	var checks sync.WaitGroup
	for endpoint, a := range s.answers {
		checks.Go(func() {
			evidence := b.recognize(ctx, endpoint)
			mu.Lock()
			defer mu.Unlock()
			by[evidence].answers[endpoint] = a
		})
	}
	checks.Wait()
	switch {
	case len(by[Match].answers) > 0:
		return by[Match].largest(), true
	case s.HasMajority(largest):
		return largest, false
	}
	return by[Plausible].largest(), false
}
