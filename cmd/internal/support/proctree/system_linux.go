package proctree

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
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
	guard, _ := procinfo.Read(os.Getppid())
	if owner, ok := procinfo.Read(guard.Parent); ok {
		setName(owner.Name)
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
	processes, ok := procinfo.List()
	if !ok {
		return nil, false
	}
	children := map[int][]int{}
	for _, p := range processes {
		if nested || p.Name != guardName {
			children[p.Parent] = append(children[p.Parent], p.ID)
		}
	}
	pids = children[os.Getpid()]
	for i := 0; i < len(pids); i++ {
		pids = append(pids, children[pids[i]]...)
	}
	return pids, true
}
