package proctree

import (
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/process/reaper"
)

const getTermios, setTermios = unix.TCGETS, unix.TCSETS

// adoptDescendants makes this process the parent of its orphaned descendants, and makes a child
// with the attributes attr die with this process.
func adoptDescendants(attr *syscall.SysProcAttr) {
	reaper.Adopt()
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
func dieAtOnce(s syscall.Signal) { swapAction(s, action{}) }

// An action is the kernel's struct sigaction. The zero value is the default action.
type action [4]uint64

func swapAction(s syscall.Signal, next action) (previous action) {
	const maskSize = 8
	//nolint:gosec // package os/signal cannot restore the default action
	_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(s),
		uintptr(unsafe.Pointer(&next)), uintptr(unsafe.Pointer(&previous)), maskSize, 0, 0)
	return previous
}

// withoutSignal calls do on a thread that blocks s.
func withoutSignal(s syscall.Signal, do func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var blocked, previous unix.Sigset_t
	blocked.Val[0] = 1 << (s - 1)
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &blocked, &previous) // fails only for invalid arguments
	do()
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &previous, nil)
}

// suspend suspends this process or its whole group, as Ctrl-Z does, and returns once it is resumed.
// If no shell could resume it, the kernel discards the signal, and suspend returns at once.
func suspend(wholeGroup bool) {
	defer swapAction(syscall.SIGTSTP, swapAction(syscall.SIGTSTP, action{}))

	// The group's signal may reach another thread, and later. This thread's own signal takes effect as
	// soon as it is unblocked, unless SIGCONT has cancelled it by then.
	withoutSignal(syscall.SIGTSTP, func() {
		_ = unix.Tgkill(os.Getpid(), unix.Gettid(), syscall.SIGTSTP) // this thread exists
		if wholeGroup {
			signalAll([]int{0}, syscall.SIGTSTP)
		}
	})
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
