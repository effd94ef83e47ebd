package process

import (
	"os"
	"strconv"
	"strings"
	"time"
)

// Workers holds the CPU time of each of the kernel's worker threads, by process ID. These threads
// complete the disk writes of all processes, so their time belongs to one program only on an
// otherwise idle machine.
type Workers map[int]time.Duration

// KernelWorkers returns the current times. The result is empty in a PID namespace, and on systems
// other than Linux.
func KernelWorkers() Workers {
	workers := Workers{}
	children, _ := os.ReadFile("/proc/2/task/2/children") // process 2 starts the kernel's threads
	for child := range strings.FieldsSeq(string(children)) {
		name, _ := os.ReadFile("/proc/" + child + "/comm")
		pid, _ := strconv.Atoi(child)
		if used, err := CPU(pid); err == nil && strings.HasPrefix(string(name), "kworker/") {
			workers[pid] = used
		}
	}
	return workers
}

// Since returns the CPU time that the workers have used since w was read. It misses those that have
// exited, which a worker does only after five idle minutes.
func (w Workers) Since() (total time.Duration) {
	for pid, used := range KernelWorkers() {
		total += used - w[pid]
	}
	return total
}
