package runtimetune

import (
	"syscall"
	"time"
)

// processCPU returns the CPU time that this process has used.
func processCPU() (_ time.Duration, known bool) {
	var usage syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), err == nil
}
