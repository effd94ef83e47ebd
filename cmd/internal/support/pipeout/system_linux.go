package pipeout

import (
	"cmp"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// duplicatePipe returns a new descriptor for f, if f is a pipe that reports its unread bytes.
func duplicatePipe(f *os.File) (fd int, ok bool, err error) {
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return 0, false, err
	}
	conn, err := f.SyscallConn()
	if err != nil {
		return 0, false, err
	}

	var dupErr error
	err = conn.Control(func(original uintptr) {
		if _, err := unreadBytes(int(original)); err == nil { // an emulated kernel may refuse
			fd, dupErr = unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 3)
			ok = dupErr == nil
		}
	})
	return fd, ok, cmp.Or(err, dupErr)
}

// unreadBytes returns the number of bytes in a pipe, also after its reader has closed it.
func unreadBytes(fd int) (int64, error) {
	n, err := unix.IoctlGetUint32(fd, unix.TIOCINQ) // FIONREAD
	return int64(n), err
}

// hasRoom reports whether a pipe accepts atomicSize bytes without blocking.
func hasRoom(fd int) bool {
	events, _ := poll(fd, unix.POLLOUT, 0)
	return events&unix.POLLOUT != 0
}

// awaitClose waits for at most d, and reports whether a pipe has lost its last reader.
func awaitClose(fd int, d time.Duration) (bool, error) {
	events, err := poll(fd, 0, d)
	return events&unix.POLLERR != 0, err
}

func poll(fd int, events int16, d time.Duration) (int16, error) {
	fds := []unix.PollFd{{Fd: int32(fd), Events: events}}
	for {
		_, err := unix.Ppoll(fds, new(unix.NsecToTimespec(int64(d))), nil)
		if !errors.Is(err, unix.EINTR) {
			return fds[0].Revents, os.NewSyscallError("ppoll", err)
		}
	}
}
