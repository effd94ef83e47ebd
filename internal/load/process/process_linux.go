package process

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// CPU returns the user and kernel CPU time that a process has used.
func CPU(pid int) (time.Duration, error) {
	// This is the clock ID that clock_getcpuclockid(3) returns: the inverted PID combined with
	// CPUCLOCK_SCHED.
	const sched = 2
	var ts unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|sched), &ts); err != nil {
		return 0, fmt.Errorf("cannot read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(ts.Nano()), nil
}

// Ticks returns the user and kernel CPU time of a process in clock ticks of 10 ms. It is only
// precise enough to compute ratios over long runs.
func Ticks(pid int) (user, kernel uint64, err error) {
	stat, err := read(pid, procfs.Proc.Stat)
	return uint64(stat.UTime), uint64(stat.STime), err
}

// read returns one of a process's files under /proc.
func read[T any](pid int, file func(procfs.Proc) (T, error)) (content T, err error) {
	p, err := procfs.NewProc(pid)
	if err == nil {
		content, err = file(p)
	}
	if err != nil {
		return content, fmt.Errorf("cannot examine process %d: %w", pid, err)
	}
	return content, nil
}

// WakeUps returns the number of voluntary context switches of a process's live threads.
func WakeUps(pid int) (total int64, err error) {
	threads, err := procfs.AllThreads(pid)
	for _, thread := range threads {
		status, _ := thread.NewStatus() // fails if the thread has exited
		total += int64(status.VoluntaryCtxtSwitches)
	}
	return total, err
}

// Memory holds the current and peak resident memory of a process, in bytes.
type Memory struct{ Resident, Peak int64 }

// MemoryOf returns the memory use of a process.
func MemoryOf(pid int) (Memory, error) {
	status, err := read(pid, procfs.Proc.NewStatus)
	if err == nil && status.VmRSS == 0 {
		err = fmt.Errorf("cannot read the memory use of process %d: the process has exited", pid)
	}
	return Memory{Resident: int64(status.VmRSS), Peak: int64(status.VmHWM)}, err
}

// ResetPeak resets the peak memory of a process to its current resident size.
func ResetPeak(pid int) error {
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
}

// ErrNoListener means that a port has no listener, or that the listener belongs to another user.
var ErrNoListener = errors.New("no process found")

// Listener returns the ID of the local process that listens on a TCP port.
func Listener(port int) (pid int, err error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}
	v4, err := proc.NetTCP() //nolint:staticcheck // netlink is not worth a dependency for one scan
	if err != nil {
		return 0, err
	}
	v6, _ := proc.NetTCP6() //nolint:staticcheck // likewise; the table is absent without IPv6
	sockets := map[string]bool{}
	for _, s := range slices.Concat(v4, v6) {
		if s.St == unix.BPF_TCP_LISTEN && int(s.LocalPort) == port {
			sockets[fmt.Sprintf("socket:[%d]", s.Inode)] = true
		}
	}
	if len(sockets) == 0 {
		return 0, fmt.Errorf("port %d: %w: the port has no listener", port, ErrNoListener)
	}

	all, err := proc.AllProcs()
	if err != nil {
		return 0, err
	}
	for _, p := range all {
		targets, _ := p.FileDescriptorTargets() // fails for the processes of other users
		if slices.ContainsFunc(targets, func(target string) bool { return sockets[target] }) {
			return p.PID, nil
		}
	}
	return 0, fmt.Errorf("port %d: %w: the listener belongs to another user", port, ErrNoListener)
}
