package pipeout

import (
	"cmp"
	"errors"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// duplicatePipe returns a new descriptor for f, if f is a pipe or a Unix stream socket that reports
// its unread bytes, and otherwise -1.
func duplicatePipe(f *os.File) (fd int, socket bool, err error) {
	info, err := f.Stat()
	if err != nil || info.Mode()&(os.ModeNamedPipe|os.ModeSocket) == 0 {
		return -1, false, err
	}
	conn, err := f.SyscallConn()
	if err != nil {
		return -1, false, err
	}

	fd, socket = -1, info.Mode()&os.ModeSocket != 0
	var dupErr error
	err = conn.Control(func(original uintptr) {
		if isObservable(int(original), socket) {
			fd, dupErr = unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 3)
		}
	})
	return fd, socket, cmp.Or(err, dupErr)
}

// isObservable reports whether unread bytes can be counted. An emulated kernel may refuse.
func isObservable(fd int, socket bool) bool {
	if !socket {
		_, err := unreadBytes(fd)
		return err == nil
	}
	domain, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	_, err := unreadSocketBytes(fd)
	return domain == unix.AF_UNIX && kind == unix.SOCK_STREAM && err == nil
}

// unreadSocketBytes returns an upper bound of the bytes that a socket's peer has not read: the memory
// of the writes that it has not read completely. A peer that closes the socket frees that memory,
// but sets an error first.
func unreadSocketBytes(fd int) (int64, error) {
	n, err := unix.IoctlGetUint32(fd, unix.SIOCOUTQ)
	events, pollErr := poll(fd, 0, 0)
	if events&unix.POLLERR != 0 {
		return math.MaxInt64, nil
	}
	return int64(n), cmp.Or(err, pollErr)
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
	return events&(unix.POLLERR|unix.POLLHUP) != 0, err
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
