package systemd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// deposit sends a socket to systemd's file descriptor store: see sd_notify(3).
func deposit(notify, name string, socket syscall.Conn) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	sender, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	var sent error
	err = raw.Control(func(fd uintptr) {
		sent = syscall.Sendmsg(sender, []byte("FDSTORE=1\nFDNAME="+name), syscall.UnixRights(int(fd)), &syscall.SockaddrUnix{Name: notify}, 0)
	})
	return errors.Join(err, sent, syscall.Close(sender))
}

// shorten returns an equivalent of path that is short enough for a Unix socket address. The result
// is valid until done is called.
func shorten(path string) (short string, done func()) {
	if len(path) >= len(syscall.RawSockaddrUnix{}.Path) {
		if dir, err := os.Open(filepath.Dir(path)); err == nil {
			return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path)), func() { dir.Close() }
		}
	}
	return path, func() {}
}
