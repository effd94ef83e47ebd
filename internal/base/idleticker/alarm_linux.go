package idleticker

import (
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// An alarm is a timerfd. Its file is nil if the timerfd could not be created.
type alarm struct{ file *os.File }

func openAlarm() alarm {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return alarm{}
	}
	return alarm{os.NewFile(uintptr(fd), "timerfd")}
}

// sleep blocks for the duration d, which must be positive. It returns false if the timer failed. It
// uses raw system calls, because they do not wake the Go runtime's monitor thread.
func (a alarm) sleep(d time.Duration) bool {
	raw, err := a.file.SyscallConn()
	if err != nil {
		return false
	}
	var set, rang bool
	err = raw.Read(func(fd uintptr) (done bool) {
		if !set {
			set = true
			return unix.TimerfdSettime(int(fd), 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil) != nil
		}
		var times uint64
		_, _, errno := unix.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(&times)), unsafe.Sizeof(times))
		rang = errno == 0
		return errno != unix.EAGAIN
	})
	return err == nil && rang
}

// close releases the timerfd and interrupts a running call of sleep.
func (a alarm) close() { _ = a.file.Close() }

// wakeMonitor makes an ordinary system call, which wakes the runtime's monitor thread.
func wakeMonitor() { _, _, _ = unix.Syscall(unix.SYS_GETPID, 0, 0, 0) }
