// Package histogram counts durations in 32 buckets per power of two. Quantiles are accurate to 3 %
// at any magnitude, and adding a value takes a few nanoseconds and does not allocate.
//
// A Histogram is not safe for concurrent use. Use one per goroutine and merge them afterwards.
package histogram
