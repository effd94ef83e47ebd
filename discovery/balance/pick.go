package balance

import (
	"math"
	"math/rand/v2"
	"time"

	"github.com/cespare/xxhash/v2"
)

// enough is how much of a zone has to be well for it to do all of its own work: more than 5 of 7.
const enough = 1.4

// group is the endpoints of a target at one moment. It is never changed.
type group struct {
	endpoints []*endpoint
	// whole is the weight of all instances at a distance, ill ones included.
	whole  [3]float64
	policy string
	known  bool // the registry was read
	// sites divide the endpoints by data centre while the service fails over.
	sites []site
	err   error // why the data centre that the target names can't be used
}

// choose picks one of those in the group that usable allows, nil if there is none.
func (g *group) choose(now time.Time, key string, usable func(*endpoint) bool) *endpoint {
	if g.sites != nil {
		return g.chooseSite(now, key, usable)
	}
	all := make([]standing, 0, len(g.endpoints))
	well := 0
	for _, e := range g.endpoints {
		if usable(e) {
			s := e.standing(now)
			all = append(all, s)
			if !s.ejected {
				well++
			}
		}
	}
	if well > 0 { // else any is better than none
		all = keep(all, func(s standing) bool { return !s.ejected })
	}
	if len(all) == 0 {
		return nil
	}
	first := all[0].priority
	for _, s := range all {
		first = min(first, s.priority)
	}
	all = g.near(keep(all, func(s standing) bool { return s.priority == first }))
	switch g.policy {
	case "rr":
		return takeTurns(all, func(s standing) float64 { return s.share / s.weight })
	case "wrr":
		return takeTurns(all, func(s standing) float64 { return s.share })
	case "random":
		return draw(all).endpoint
	case "least":
		return least(all)
	case "ring", "maglev":
		if key == "" {
			return draw(all).endpoint
		}
		return hashed(all, key)
	default:
		return better(draw(all), draw(all))
	}
}

// keep filters in place.
func keep(all []standing, ok func(standing) bool) []standing {
	kept := all[:0]
	for _, s := range all {
		if ok(s) {
			kept = append(kept, s)
		}
	}
	return kept
}

// near leaves the endpoints at one distance: the least, as often as enough of them are well there to do the work.
func (g *group) near(all []standing) []standing {
	var well [3]float64
	for _, s := range all {
		well[s.distance] += s.weight
	}
	at := -1
	for d := range well {
		if well[d] == 0 {
			continue
		}
		at = d
		if rand.Float64() < enough*well[d]/max(g.whole[d], well[d]) {
			break
		}
	}
	return keep(all, func(s standing) bool { return s.distance == at })
}

// draw picks one at random, by share.
func draw(all []standing) standing {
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

// better picks the one whose answer is likely to come first.
func better(a, b standing) *endpoint {
	la, lb := a.latency, b.latency
	if la == 0 || lb == 0 { // one isn't known yet
		la, lb = 1, 1
	}
	if float64(lb)*float64(b.outstanding+1) < float64(la)*float64(a.outstanding+1) {
		return b.endpoint
	}
	return a.endpoint
}

// least picks one with the fewest outstanding requests for its share.
func least(all []standing) *endpoint {
	var best standing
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

// takeTurns spreads requests evenly over time: each round all are owed their share, and who is owed most pays for all.
func takeTurns(all []standing, share func(standing) float64) *endpoint {
	var next *endpoint
	most, sum := math.Inf(-1), 0.0
	for _, s := range all {
		part := share(s)
		sum += part
		s.mu.Lock()
		s.turn += part
		if s.turn > most {
			next, most = s.endpoint, s.turn
		}
		s.mu.Unlock()
	}
	next.mu.Lock()
	defer next.mu.Unlock()
	next.turn -= sum
	return next
}

// hashed picks the same one for a key as long as it is there: the one that scores highest. If it goes, only its keys move.
func hashed(all []standing, key string) *endpoint {
	var best *endpoint
	top := math.Inf(-1)
	for _, s := range all {
		h := float64(xxhash.Sum64String(s.addr+"\x00"+key)>>11) / (1 << 53) // 0 to 1
		if score := -s.weight / math.Log(max(h, math.SmallestNonzeroFloat64)); score > top {
			best, top = s.endpoint, score
		}
	}
	return best
}
