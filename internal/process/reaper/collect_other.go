//go:build !linux

package reaper

// Adopt does nothing, because only Linux lets a process adopt orphans.
func Adopt() {}

// Collect does nothing, because only on Linux does a program run as PID 1 of a container.
func Collect(int) (complete bool) { return true }
