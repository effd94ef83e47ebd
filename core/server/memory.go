package server

import (
	"runtime"

	"github.com/musterhq/muster/internal/limit/budget"
)

// memoryLimits holds the bytes of memory that a member has. Zero means unknown.
type memoryLimits struct {
	system   int64 // of the host or its control group
	high     int64 // the smaller of system and the control group's memory.high
	process  int64 // the smaller of high and GOMEMLIMIT
	withSwap int64 // system, plus the swap space that the process may use
}

// readMemoryLimits returns the limits of this process. Only Linux reports the system's memory.
func readMemoryLimits() memoryLimits {
	m := memoryLimits{
		system: budget.SystemMemory(), high: budget.UnthrottledMemory(),
		process: budget.ProcessMemory(), withSwap: budget.MemoryWithSwap(),
	}
	switch {
	case runtime.GOOS == "linux":
		return m
	case m.process < m.system:
		return memoryLimits{process: m.process}
	}
	return memoryLimits{}
}
