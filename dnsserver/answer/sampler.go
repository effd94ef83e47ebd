package answer

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sort"
)

// A Sampler draws records from a set, without replacement, up to the maximum sample size. Each draw
// picks one of the remaining records, with a probability proportional to the record's weight. The
// weights thus decide the order too, which matters to clients that use only the first record.
//
// The cost of a draw depends on the size of the sample, not of the set, unless very unequal weights
// make it pick the same records repeatedly. A draw allocates only to grow a buffer that it reuses.
type Sampler struct {
	n, max int
	// tiers holds the end index of each group of records. The last index is n. A draw takes all
	// records of one group before it takes any from the next.
	tiers []int
	order []int32
	// These fields are set only if the weights are unequal.
	weights []uint32
	sums    []uint64 // sums[i] = weights[0] + … + weights[i]
	drawn   []uint32 // drawn[i] == round if record i has been drawn in this round
	round   uint32
	keys    []keyedRecord // the buffer of drawRemaining
}

// A keyedRecord is a record's index and its sort key in one draw.
type keyedRecord struct {
	key float64
	i   int32
}

// NewSampler returns a Sampler that draws at most maxDraw of n records, or all of them if maxDraw
// is 0. If weights is nil, all records have the same weight. tiers, if not nil, holds the end
// indices of groups of records, such as those with the same SRV priority. Earlier groups are
// preferred.
func NewSampler(n, maxDraw int, weights []uint32, tiers []int) *Sampler {
	if maxDraw == 0 || maxDraw > n {
		maxDraw = n
	}
	s := &Sampler{n: n, max: maxDraw, tiers: tiers, order: make([]int32, n)}
	if len(tiers) == 0 {
		s.tiers = []int{n}
	}
	for i := range s.order {
		s.order[i] = int32(i)
	}
	if unequal(weights) {
		s.weights, s.sums, s.drawn = weights, make([]uint64, n), make([]uint32, n)
		var sum uint64
		for i, w := range weights {
			sum += uint64(w)
			s.sums[i] = sum
		}
	}
	return s
}

func unequal(weights []uint32) bool {
	return slices.ContainsFunc(weights, func(w uint32) bool { return w != weights[0] })
}

// Max returns the number of records in a full draw.
func (s *Sampler) Max() int { return s.max }

// Draw appends the indices of min(limit, s.Max()) records to dst and returns the extended slice.
func (s *Sampler) Draw(dst []int32, limit int, rnd *rand.Rand) []int32 {
	left := min(limit, s.max)
	start := 0
	for _, end := range s.tiers {
		if left <= 0 {
			break
		}
		k := min(left, end-start)
		if s.sums == nil {
			dst = s.shuffle(dst, start, end, k, rnd)
		} else {
			dst = s.drawWeighted(dst, start, end, k, rnd)
		}
		left -= k
		start = end
	}
	return dst
}

// shuffle draws k indices uniformly from [start, end). s.order need not be reset between draws,
// because a uniform choice from any permutation is uniform.
func (s *Sampler) shuffle(dst []int32, start, end, k int, rnd *rand.Rand) []int32 {
	for i := start; i < start+k; i++ {
		j := i + int(rnd.Uint32N(uint32(end-i)))
		s.order[i], s.order[j] = s.order[j], s.order[i]
		dst = append(dst, s.order[i])
	}
	return dst
}

// drawWeighted draws k indices from [start, end). It rejects repeats, which gives the same
// probabilities as drawing from the remaining records.
func (s *Sampler) drawWeighted(dst []int32, start, end, k int, rnd *rand.Rand) []int32 {
	s.round++
	if s.round == 0 { // the counter wrapped around
		clear(s.drawn)
		s.round = 1
	}
	if k == end-start { // most tries would be repeats
		return s.drawRemaining(dst, start, end, k, rnd)
	}
	var base uint64
	if start > 0 {
		base = s.sums[start-1]
	}
	total := s.sums[end-1] - base
	for tries := 4*k + 16; k > 0 && tries > 0 && total > 0; tries-- {
		x := base + rnd.Uint64N(total)
		i := start + sort.Search(end-start, func(i int) bool { return s.sums[start+i] > x })
		if s.drawn[i] == s.round {
			continue
		}
		s.drawn[i] = s.round
		dst = append(dst, int32(i))
		k--
	}
	if k > 0 {
		dst = s.drawRemaining(dst, start, end, k, rnd)
	}
	return dst
}

// drawRemaining finishes a weighted draw from the records not yet drawn. It uses the method of
// Efraimidis and Spirakis (2006). Each record gets the key -ln(u)/w, where u is a uniform random
// number and w is the record's weight. The k records with the smallest keys are drawn. Records of
// weight 0 come last.
func (s *Sampler) drawRemaining(dst []int32, start, end, k int, rnd *rand.Rand) []int32 {
	const nearZero = 1e-30 // replaces a weight of 0, so that such records are shuffled too
	s.keys = s.keys[:0]
	for i := start; i < end; i++ {
		if s.drawn[i] == s.round {
			continue
		}
		key := rnd.ExpFloat64() / max(float64(s.weights[i]), nearZero)
		s.keys = append(s.keys, keyedRecord{key, int32(i)})
	}
	slices.SortFunc(s.keys, func(a, b keyedRecord) int { return cmp.Compare(a.key, b.key) })
	for _, e := range s.keys[:k] {
		dst = append(dst, e.i)
	}
	return dst
}
