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

	unrecognized = "the stored data does not match it, and it is not at a majority of the endpoints"
)

// Endpoints says where a cluster was last seen.
type Endpoints struct {
	// Known are the endpoints that led to the cluster.
	Known []string `json:"known_endpoints"`
	// Configured are all endpoints at that time, sorted.
	Configured []string `json:"endpoints"`
}

// Origin is what a client's stored data says about its cluster. The zero value says nothing.
type Origin struct {
	Identity  Identity
	Endpoints Endpoints
	// Recognize is for data that names no cluster. It reports whether the data came from the
	// cluster at an endpoint. A Strict binding then first binds only to a cluster that is
	// recognized or, failing that, to one at a majority of all endpoints.
	Recognize func(ctx context.Context, endpoint string) bool
}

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

// chooseFirst returns the cluster for a binding that has none, or the zero Identity if it must wait.
func (b *Binding) chooseFirst(ctx context.Context, s survey) Identity {
	largest := s.largest()
	if b.recognize == nil || s.count(largest) == len(s.endpoints) {
		return largest
	}
	ctx, cancel := context.WithTimeout(ctx, recognizeTimeout)
	defer cancel()
	recognized := survey{s.endpoints, map[string]Answer{}}
	var mu sync.Mutex
	var checks sync.WaitGroup
	for endpoint, a := range s.answers {
		checks.Go(func() {
			if b.recognize(ctx, endpoint) {
				mu.Lock()
				defer mu.Unlock()
				recognized.answers[endpoint] = a
			}
		})
	}
	checks.Wait()
	if len(recognized.answers) == 0 && s.hasMajority(largest) {
		return largest
	}
	return recognized.largest()
}
