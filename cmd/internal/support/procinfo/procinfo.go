// Package procinfo reads the state of processes from Linux's /proc. Elsewhere it finds no process.
package procinfo

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// settleTime limits the wait for a process to sleep, counted from when it was read.
const settleTime = 250 * time.Millisecond

// A Process is the state of a process at the time when it was read.
type Process struct {
	ID, Parent, Group, Session int
	Name                       string

	read    time.Time
	started uint64 // distinguishes processes that get the same ID
	zombie  bool
	asleep  bool // in a wait that signals interrupt
	// These are sets of signals. Bit 0 stands for signal 1.
	blocked, ignored, caught uint64
}

// Available reports whether /proc exists and shows this PID namespace.
func Available() bool {
	self, _ := os.Readlink("/proc/self")
	return self == strconv.Itoa(os.Getpid())
}

// List returns all visible processes. It returns false unless /proc is [Available].
func List() (processes []Process, ok bool) {
	entries, err := os.ReadDir("/proc")
	if err != nil || !Available() {
		return nil, false
	}

	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if p, ok := Read(pid); ok {
			processes = append(processes, p)
		}
	}
	return processes, true
}

// Read returns a process, or false if it does not exist.
func Read(pid int) (Process, bool) {
	// The format is "PID (NAME) STATE PARENT …", and NAME may contain any character.
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, rest, _ := strings.Cut(string(stat), "(")
	end := strings.LastIndexByte(rest, ')')
	fields := strings.Fields(rest[end+1:])
	if end < 0 || len(fields) < 32 {
		return Process{}, false
	}

	field := func(n int) uint64 { // numbered as in proc_pid_stat(5)
		value, _ := strconv.ParseUint(fields[n-3], 10, 64)
		return value
	}
	return Process{
		ID: pid, Parent: int(field(4)), Group: int(field(5)), Session: int(field(6)), Name: rest[:end],
		started: field(22), read: time.Now(), asleep: fields[0] == "S",
		// The state is that of the main thread, which others may outlive.
		zombie:  fields[0] == "Z" && field(20) <= 1,
		blocked: field(32), ignored: field(33), caught: field(34),
	}, true
}

// Running reports whether p has still not exited.
func (p Process) Running() bool {
	now, ok := Read(p.ID)
	return ok && now.Is(p) && !now.zombie
}

// Is reports whether p and q are states of the same process.
func (p Process) Is(q Process) bool { return p.ID == q.ID && p.started == q.started }

// Program returns the name under which p runs now, without a directory. For a script, that is its
// interpreter, and for a title such as "nginx: master process", it ends with the colon.
func (p Process) Program() string {
	args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.ID))
	if len(args) == 0 && !p.zombie { // the arguments are missing while a process executes a program
		return p.Name
	}
	name, _, _ := strings.Cut(string(args), "\x00")
	if program, _, isTitle := strings.Cut(name, ": "); isTitle {
		name = program + ":"
	}
	return name[strings.LastIndexByte(name, '/')+1:]
}

// Catches reports whether p had a handler for s.
func (p Process) Catches(s syscall.Signal) bool { return p.caught&bit(s) != 0 }

// Ignores reports whether p had told the kernel to discard s.
func (p Process) Ignores(s syscall.Signal) bool { return p.ignored&bit(s) != 0 }

// Handles reports whether p catches or blocks s, or waits in sigwait. The kernel shows the awaited
// signals as unblocked, so any such wait counts.
//
// Only a sleeping process shows this reliably: the kernel names no wait for one on a run queue, and
// programs block all signals while they fork. Handles therefore waits up to settleTime for p to
// sleep. If it does not, p must have blocked s throughout.
func (p Process) Handles(s syscall.Signal) bool {
	if p.Catches(s) {
		return true
	}

	for blocked := p.blocked; ; time.Sleep(time.Millisecond) {
		waitsIn, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", p.ID))
		now, ok := Read(p.ID)
		blocked &= now.blocked
		switch {
		case !ok || now.zombie:
			return false
		case now.Catches(s), strings.Contains(string(waitsIn), "sigtimedwait"):
			return true
		case now.asleep && string(waitsIn) != "0":
			return now.blocked&bit(s) != 0
		case time.Since(p.read) >= settleTime:
			return blocked&bit(s) != 0
		}
	}
}

func bit(s syscall.Signal) uint64 { return 1 << (s - 1) }
