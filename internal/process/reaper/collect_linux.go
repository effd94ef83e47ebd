package reaper

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Adopt makes this process the parent of its orphaned descendants, as PID 1 is.
func Adopt() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // only emulators lack it
}

// Collect reaps the children that have exited, other than the process except and the commands in
// [Run]. The kernel shows one exited child at a time, so one of those can hide the rest. Collect
// then returns false, and must be called again shortly.
func Collect(except int) (complete bool) {
	starting.Lock()
	defer starting.Unlock()

	for pid := nextExited(); pid != 0; pid = nextExited() {
		if _, ok := awaited.Load(pid); ok || pid == except {
			return false
		}
		_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // nobody needs an orphan's status
	}
	return true
}

// nextExited returns a child that has exited, without reaping it, or 0.
func nextExited() int {
	var info unix.Siginfo
	if unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		return 0 // there are no children
	}

	type childInfo struct {
		_   [3]int32
		_   [0]uintptr // aligns the union that begins with pid
		pid int32
	}
	return int((*childInfo)(unsafe.Pointer(&info)).pid) //nolint:gosec // Siginfo does not name this field
}
