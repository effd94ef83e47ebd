//go:build !linux

package runtimetune

// UnmapIdleCode does nothing on this system.
func UnmapIdleCode() {}
