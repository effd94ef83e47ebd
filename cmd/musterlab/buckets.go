package main

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/load/scrape"
)

// bucketsOf returns the buckets of a histogram, sorted by upper bound.
func bucketsOf(s scrape.Metrics, name string) cumulative {
	var c cumulative
	for key, v := range s {
		rest, ok := strings.CutPrefix(key, name+`_bucket{le="`)
		if !ok {
			continue
		}
		bound, err := strconv.ParseFloat(strings.TrimSuffix(rest, `"}`), 64) // also parses "+Inf"
		if err == nil {
			c = append(c, bucket{bound, v})
		}
	}
	slices.SortFunc(c, func(a, b bucket) int { return cmp.Compare(a.bound, b.bound) })
	return c
}

// cumulative is a Prometheus histogram, whose bucket counts are cumulative.
type cumulative []bucket

// A bucket counts the values that are less than or equal to its bound.
type bucket struct{ bound, count float64 }

// count returns the total number of values.
func (c cumulative) count() float64 {
	if len(c) == 0 {
		return 0
	}
	return c[len(c)-1].count
}

// add adds the difference between two scrapes to c and returns the sum.
func (c cumulative) add(before, after cumulative) cumulative {
	if c == nil {
		c = make(cumulative, len(after))
		for i := range after {
			c[i].bound = after[i].bound
		}
	}
	for i := range min(len(c), len(before), len(after)) {
		c[i].count += after[i].count - before[i].count
	}
	return c
}

// quantile estimates the q-quantile by interpolating within a bucket, as Prometheus does. The
// result never exceeds the highest finite bucket bound.
func (c cumulative) quantile(q float64) float64 {
	rank := q * c.count()
	var low bucket
	for _, b := range c {
		if b.count >= rank && b.count > 0 {
			if math.IsInf(b.bound, 1) {
				return low.bound
			}
			if b.count == low.count {
				return b.bound
			}
			return low.bound + (b.bound-low.bound)*(rank-low.count)/(b.count-low.count)
		}
		low = b
	}
	return 0
}
