//go:build !linux

package runtimetune

// UseHugePages does nothing on this system.
func UseHugePages() {}

// UnmapIdleCode does nothing on this system.
func UnmapIdleCode() {}
