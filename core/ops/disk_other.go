//go:build !linux

package ops

// diskSpace reports zeros outside Linux.
func diskSpace(string) (free, size func() float64) {
	unknown := func() float64 { return 0 }
	return unknown, unknown
}
