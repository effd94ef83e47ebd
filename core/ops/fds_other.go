//go:build !linux

package ops

// fileDescriptors reports zeros outside Linux.
func fileDescriptors() (used, limit func() float64) {
	zero := func() float64 { return 0 }
	return zero, zero
}
