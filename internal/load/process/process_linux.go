package process

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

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
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, 0, fmt.Errorf("cannot read the CPU time of process %d: %w", pid, err)
	}
	// The command name is in parentheses and may contain any character.
	fields := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:]))
	if len(fields) < 13 {
		return 0, 0, fmt.Errorf("cannot read the CPU time of process %d: too few fields in stat file %q", pid, b)
	}
	user, err = strconv.ParseUint(fields[11], 10, 64)
	kernel, kernelErr := strconv.ParseUint(fields[12], 10, 64)
	return user, kernel, errors.Join(err, kernelErr)
}

// WakeUps returns the number of voluntary context switches of a process's live threads.
func WakeUps(pid int) (total int64, err error) {
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, thread := range threads {
		// The read fails if the thread has exited.
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/status", pid, thread.Name()))
		_, count, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
		var n int64
		if _, err := fmt.Sscan(count, &n); err == nil {
			total += n
		}
	}
	return total, err
}

// Memory holds the current and peak resident memory of a process, in bytes.
type Memory struct{ Resident, Peak int64 }

// MemoryOf returns the memory use of a process.
func MemoryOf(pid int) (Memory, error) {
	var m Memory
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return m, fmt.Errorf("cannot read the memory use of process %d: %w", pid, err)
	}
	for line := range bytes.Lines(b) {
		name, value, _ := strings.Cut(string(line), ":")
		var into *int64
		switch name {
		case "VmRSS":
			into = &m.Resident
		case "VmHWM":
			into = &m.Peak
		default:
			continue
		}
		kb, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64)
		if err != nil {
			return m, fmt.Errorf("cannot read the memory use of process %d: invalid line %q: %w", pid, line, err)
		}
		*into = kb << 10
	}
	if m.Resident == 0 {
		return m, fmt.Errorf("cannot read the memory use of process %d: the process has exited", pid)
	}
	return m, nil
}

// ResetPeak resets the peak memory of a process to its current resident size.
func ResetPeak(pid int) error {
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0)
}

// ErrNoListener means that a port has no listener, or that the listener belongs to another user.
var ErrNoListener = errors.New("no process found")

// Listener returns the ID of the local process that listens on a TCP port.
func Listener(port int) (pid int, err error) {
	sockets := map[string]bool{}
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		if err := listening(table, port, sockets); err != nil && !errors.Is(err, os.ErrNotExist) {
			return 0, err
		}
	}
	if len(sockets) == 0 {
		return 0, fmt.Errorf("port %d: %w: the port has no listener", port, ErrNoListener)
	}
	fds, err := filepath.Glob("/proc/[0-9]*/fd/*")
	if err != nil {
		return 0, err
	}
	for _, fd := range fds {
		// Readlink fails for descriptors that have been closed or belong to other users.
		if target, err := os.Readlink(fd); err == nil && sockets[target] {
			return strconv.Atoi(strings.Split(fd, "/")[2])
		}
	}
	return 0, fmt.Errorf("port %d: %w: the listener belongs to another user", port, ErrNoListener)
}

// listening scans a socket table under /proc/net for the sockets that listen on the given port, and
// adds them to the map argument. The map's keys have the same form as the link targets in
// /proc/*/fd.
func listening(table string, port int, sockets map[string]bool) error {
	f, err := os.Open(table)
	if err != nil {
		return err
	}
	defer f.Close()
	suffix := fmt.Sprintf(":%04X", port)
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		const local, state, inode, listen = 1, 3, 9, "0A"
		fields := strings.Fields(lines.Text())
		if len(fields) > inode && fields[state] == listen && strings.HasSuffix(fields[local], suffix) {
			sockets["socket:["+fields[inode]+"]"] = true
		}
	}
	return lines.Err()
}

// Cores returns the cores on which this process may run.
func Cores() ([]int, error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(os.Getpid(), &set); err != nil {
		return nil, fmt.Errorf("cannot get the CPU affinity of this process: %w", err)
	}
	var cores []int
	for i := range len(set) * 64 {
		if set.IsSet(i) {
			cores = append(cores, i)
		}
	}
	return cores, nil
}

// StartOn starts cmd pinned to one core. The child inherits the affinity of the calling thread, so
// it is pinned from its first instruction.
func StartOn(cmd *exec.Cmd, core int) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &before); err != nil {
		return fmt.Errorf("cannot get the CPU affinity of this thread: %w", err)
	}
	one.Set(core)
	if err := unix.SchedSetaffinity(0, &one); err != nil {
		return fmt.Errorf("core %d: %w", core, err)
	}
	err := cmd.Start()
	if back := unix.SchedSetaffinity(0, &before); back != nil {
		// The thread is still pinned and must not be reused. Locking it once more makes the thread
		// exit when this goroutine does.
		runtime.LockOSThread()
		err = errors.Join(err, fmt.Errorf("cannot restore the CPU affinity of this thread: %w", back))
	}
	return err
}
