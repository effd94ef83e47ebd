//go:build !linux

package reaper

// Collect does nothing, because only on Linux does a program run as PID 1 of a container.
func Collect(int) (complete bool) { return true }
