//go:build !simbugs

package simbug

// Enabled reports whether this build can enable bugs.
const Enabled = false

// On reports whether a bug is enabled. It is always false in this build.
func On(Bug) bool { return false }

// Switch does nothing in this build.
func Switch(Bug) {}
