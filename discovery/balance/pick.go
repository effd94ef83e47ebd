package balance

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

// overprovisioning determines how much of its own traffic a zone keeps: the healthy fraction of the
// zone's weight, multiplied by this factor. So a zone keeps all of it while at least 1/1.4 (5/7) of
// its weight is healthy.
const overprovisioning = 1.4

// A group is an immutable set of the endpoints of a target.
type group struct {
	endpoints []*endpoint
	// totalWeight is the total weight of the instances, including unhealthy ones. It is indexed by
	// distance: same zone, same region, elsewhere.
	totalWeight [3]float64
	policy      string
	known       bool // set once the registry has been loaded
	// sites groups the endpoints by data centre. It is nil unless the service is failing over.
	sites []site
	err   error // why there are no endpoints, if that needs an explanation
}

// choose returns an endpoint that usable accepts, or nil if there is none.
func (g *group) choose(now time.Time, key string, usable func(*endpoint) bool) *endpoint {
	return g.chooseReady(now, key, usable, func(*endpoint) bool { return true })
}

// isKeyed reports whether key decides where a request goes.
func (g *group) isKeyed(key string) bool {
	return key != "" && (g.policy == "ring" || g.policy == "maglev")
}

// chooseReady is like choose, but among equals it prefers the endpoints that are ready. It returns
// another only if the key selects it, or if no endpoint of the best priority is ready.
func (g *group) chooseReady(now time.Time, key string, usable, ready func(*endpoint) bool) *endpoint {
	if g.sites != nil {
		return g.chooseSite(now, key, usable, ready)
	}
	all := make([]candidate, 0, len(g.endpoints))
	healthy := 0
	for _, e := range g.endpoints {
		if usable(e) {
			s := e.candidate(now)
			s.connecting = !ready(e)
			all = append(all, s)
			if !s.ejected {
				healthy++
			}
		}
	}
	if healthy > 0 { // skip ejected endpoints, unless all of them are ejected
		all = slices.DeleteFunc(all, func(s candidate) bool { return s.ejected })
	}
	if len(all) == 0 {
		return nil
	}
	first := all[0].priority
	for _, s := range all {
		first = min(first, s.priority)
	}
	all = slices.DeleteFunc(all, func(s candidate) bool { return s.priority != first })
	if g.isKeyed(key) {
		return pickByKey(g.nearest(all), key)
	}

	fallback := all[0].endpoint
	if all = slices.DeleteFunc(all, func(s candidate) bool { return s.connecting }); len(all) == 0 {
		return fallback
	}
	all = g.nearest(all)
	switch g.policy {
	case "rr":
		return pickRoundRobin(all, func(s candidate) float64 { return s.share / s.weight })
	case "wrr":
		return pickRoundRobin(all, func(s candidate) float64 { return s.share })
	case "random", "ring", "maglev":
		return pickRandom(all).endpoint
	case "least":
		return pickLeastLoaded(all)
	default:
		return pickFaster(pickRandom(all), pickRandom(all))
	}
}

// nearest chooses a distance (same zone, same region or elsewhere) and returns the candidates at
// that distance. It considers the distances from near to far. The larger the healthy fraction of
// the weight at a distance, the more likely that distance is chosen.
func (g *group) nearest(all []candidate) []candidate {
	var healthy [3]float64
	for _, s := range all {
		healthy[s.distance] += s.weight
	}
	at := -1
	for d := range healthy {
		if healthy[d] == 0 {
			continue
		}
		at = d
		if rand.Float64() < overprovisioning*healthy[d]/max(g.totalWeight[d], healthy[d]) {
			break
		}
	}
	return slices.DeleteFunc(all, func(s candidate) bool { return s.distance != at })
}

// pickRandom returns a random candidate, weighted by share.
func pickRandom(all []candidate) candidate {
	sum := 0.0
	for _, s := range all {
		sum += s.share
	}
	at := rand.Float64() * sum
	for _, s := range all {
		if at -= s.share; at < 0 {
			return s
		}
	}
	return all[len(all)-1]
}

// pickFaster returns the endpoint that is likely to respond first.
func pickFaster(a, b candidate) *endpoint {
	la, lb := a.latency, b.latency
	if la == 0 || lb == 0 || areSimilar(la, lb) { // compare only the load
		la, lb = 1, 1
	}
	if float64(lb)*float64(b.outstanding+1) < float64(la)*float64(a.outstanding+1) {
		return b.endpoint
	}
	return a.endpoint
}

// An endpoint counts as slower than another only if its latency exceeds the other's, multiplied by
// slowerFactor, by more than latencyNoise. A client that sends one request at a time has no load to
// compare, so without this margin it would rank equal endpoints by the noise in their latencies.
const (
	slowerFactor = 1.5
	latencyNoise = 2 * time.Millisecond
)

// areSimilar reports whether neither of two latencies counts as slower than the other.
func areSimilar(a, b time.Duration) bool {
	return float64(max(a, b)-latencyNoise) <= slowerFactor*float64(min(a, b))
}

// pickLeastLoaded returns an endpoint with the fewest outstanding requests relative to its share.
func pickLeastLoaded(all []candidate) *endpoint {
	var best candidate
	load, equal := math.Inf(1), 0
	for _, s := range all {
		l := float64(s.outstanding+1) / s.share
		switch {
		case l < load:
			best, load, equal = s, l, 1
		case l == load:
			if equal++; rand.IntN(equal) == 0 {
				best = s
			}
		}
	}
	return best.endpoint
}

// pickRoundRobin implements smooth weighted round robin. On each call, every candidate's credit
// grows by its share. The candidate with the most credit is chosen, and the sum of all shares is
// subtracted from its credit.
func pickRoundRobin(all []candidate, share func(candidate) float64) *endpoint {
	var next *endpoint
	most, sum := math.Inf(-1), 0.0
	for _, s := range all {
		part := share(s)
		sum += part
		s.mu.Lock()
		s.credit += part
		if s.credit > most {
			next, most = s.endpoint, s.credit
		}
		s.mu.Unlock()
	}
	next.mu.Lock()
	defer next.mu.Unlock()
	next.credit -= sum
	return next
}

// pickByKey implements rendezvous hashing. If an endpoint is removed, only its keys move.
func pickByKey(all []candidate, key string) *endpoint {
	var best *endpoint
	top := math.Inf(-1)
	for _, s := range all {
		h := float64(xxhash.Sum64String(s.addr+"\x00"+key)>>11) / (1 << 53) // uniform in [0, 1)
		if score := -s.weight / math.Log(max(h, math.SmallestNonzeroFloat64)); score > top {
			best, top = s.endpoint, score
		}
	}
	return best
}
