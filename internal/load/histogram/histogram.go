package histogram

import (
	"math/bits"
	"time"
)

// Histogram counts durations. The zero Histogram is empty.
type Histogram struct {
	buckets [64 * perDoubling]uint64
	n       uint64
	sum     time.Duration
	max     time.Duration
}

const (
	perDoubling = 32
	mantissa    = 5 // log2 of perDoubling
)

// bucket returns the bucket of d. Values below 32 ns are exact, and larger values are grouped by
// the five bits after their highest set bit.
func bucket(d time.Duration) int {
	v := uint64(max(d, 0))
	if v < perDoubling {
		return int(v)
	}
	exp := bits.Len64(v) - mantissa - 1
	return (exp+1)*perDoubling + int(v>>exp) - perDoubling
}

// upper returns the largest duration in bucket b.
func upper(b int) time.Duration {
	if b < perDoubling {
		return time.Duration(b)
	}
	exp := b/perDoubling - 1
	return time.Duration(uint64(b%perDoubling+perDoubling+1)<<exp - 1)
}

// Add counts one duration.
func (h *Histogram) Add(d time.Duration) {
	h.buckets[bucket(d)]++
	h.n++
	h.sum += d
	h.max = max(h.max, d)
}

// Merge adds the counts of o to h.
func (h *Histogram) Merge(o *Histogram) {
	for i, n := range o.buckets {
		h.buckets[i] += n
	}
	h.n += o.n
	h.sum += o.sum
	h.max = max(h.max, o.max)
}

// Count returns the number of durations.
func (h *Histogram) Count() uint64 { return h.n }

// Max returns the largest duration.
func (h *Histogram) Max() time.Duration { return h.max }

// Mean returns the average duration, or 0 if h is empty.
func (h *Histogram) Mean() time.Duration {
	if h.n == 0 {
		return 0
	}
	return h.sum / time.Duration(h.n)
}

// Quantile returns an upper bound on the q-quantile (0 to 1), or 0 if h is empty.
func (h *Histogram) Quantile(q float64) time.Duration {
	if h.n == 0 {
		return 0
	}
	want := uint64(q*float64(h.n) + 0.5)
	var seen uint64
	for i, n := range h.buckets {
		seen += n
		if seen >= want && n > 0 {
			return min(upper(i), h.max)
		}
	}
	return h.max
}
