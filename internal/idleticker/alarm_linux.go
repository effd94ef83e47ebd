package idleticker

import (
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// alarm is a timerfd. Its file is nil if the kernel gave none.
type alarm struct{ file *os.File }

func openAlarm() alarm {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return alarm{}
	}
	return alarm{os.NewFile(uintptr(fd), "timerfd")}
}

// sleep reports whether it waited for d, which is positive. Its system calls are raw, so the monitor sleeps on.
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

// close ends a sleep.
func (a alarm) close() { _ = a.file.Close() }

// wakeMonitor makes a system call that the runtime is told of.
func wakeMonitor() { _, _, _ = unix.Syscall(unix.SYS_GETPID, 0, 0, 0) }
