package proctree

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const getTermios, setTermios = unix.TCGETS, unix.TCSETS

// adoptDescendants makes this process the parent of its orphaned descendants, and makes a child
// with the attributes attr die with this process.
func adoptDescendants(attr *syscall.SysProcAttr) {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // only emulators lack it
	attr.Pdeathsig = syscall.SIGKILL
	setName(guardName)
}

// setName sets the name by which killall and pkill find this process.
func setName(name string) {
	_ = os.WriteFile("/proc/self/comm", []byte(name), 0) // only /proc shows the name
}

// takeOwnersName gives a child of the guard the name of the guard's owner.
func takeOwnersName() {
	owner, _ := inspect(os.Getppid())
	if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", owner)); err == nil {
		setName(string(bytes.TrimSpace(name)))
	}
}

// dieAtOnce removes the runtime's handler of a signal. The kernel then records the signal as the cause of
// death while it is being sent, so a later SIGKILL cannot hide it.
func dieAtOnce(s syscall.Signal) {
	const maskSize = 8
	var defaultAction [4]uint64
	//nolint:gosec // package os/signal cannot restore the default action
	_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(s),
		uintptr(unsafe.Pointer(&defaultAction)), 0, maskSize, 0, 0)
}

// descendants lists the descendants of this process, parents first. It includes other guards and
// their trees only if nested is set. It returns false if /proc is missing or shows another PID
// namespace.
func descendants(nested bool) (pids []int, ok bool) {
	entries, err := os.ReadDir("/proc")
	if self, _ := os.Readlink("/proc/self"); err != nil || self != strconv.Itoa(os.Getpid()) {
		return nil, false
	}
	children := map[int][]int{}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if parent, isGuard := inspect(pid); nested || !isGuard {
			children[parent] = append(children[parent], pid)
		}
	}
	pids = children[os.Getpid()]
	for i := 0; i < len(pids); i++ {
		pids = append(pids, children[pids[i]]...)
	}
	return pids, true
}

// inspect returns the ID of a process's parent, or 0 if the process has exited.
func inspect(pid int) (parent int, isGuard bool) {
	// The format is "PID (NAME) STATE PARENT …", and NAME may contain any character.
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 2 {
		return 0, false
	}
	parent, _ = strconv.Atoi(string(fields[1]))
	return parent, bytes.Contains(stat, []byte("("+guardName+")"))
}
