package ctl

// interruptGroup does nothing, because Windows has no signals.
func interruptGroup() {}
