package systemd

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
)

// releaseTime is how long systemd may take to close a socket.
const releaseTime = 2 * time.Second

// A Store opens listening sockets and keeps them open across restarts. It passes each new socket to
// systemd's file descriptor store (FileDescriptorStoreMax in the unit), and the next process
// inherits it. Queries and connections that arrive in between wait in the kernel's queue instead of
// being refused.
//
// The zero Store keeps no sockets across restarts. A Store is not safe for concurrent use.
type Store struct {
	log       *slog.Logger
	notify    string              // systemd's socket
	inherited map[string]*os.File // inherited sockets that have not been claimed yet
	kept      map[string]string   // the purposes of the other sockets that systemd holds, by name
	released  time.Time
}

// Inherit returns a store with the sockets that systemd has passed to this process.
func Inherit(log *slog.Logger) Store {
	s := Store{log: log, notify: os.Getenv("NOTIFY_SOCKET"), inherited: map[string]*os.File{}, kept: map[string]string{}}
	for _, f := range activation.Files(true) {
		s.inherited[f.Name()] = f
	}
	return s
}

// Keeps reports whether sockets may outlive the process.
func (s *Store) Keeps() bool { return s.notify != "" }

// Listen returns a "tcp" or "unix" listener. The purpose argument, such as a flag's name,
// identifies the socket across restarts. A socket file gets the given mode.
func (s *Store) Listen(purpose, network, address string, mode fs.FileMode) (net.Listener, error) {
	if network != "unix" {
		return open(s, purpose, "tcp "+address, net.FileListener, func() (net.Listener, error) { return net.Listen(network, address) })
	}
	inherit := func(f *os.File) (net.Listener, error) {
		if _, err := os.Stat(address); err != nil {
			return nil, err // the socket is unreachable without its file
		}
		return net.FileListener(f)
	}
	return open(s, purpose, "unix "+address, inherit, func() (net.Listener, error) { return s.listenUnix(address, mode) })
}

// ListenPacket returns a UDP socket.
func (s *Store) ListenPacket(purpose, network, address string) (net.PacketConn, error) {
	return open(s, purpose, "udp "+address, net.FilePacketConn, func() (net.PacketConn, error) { return net.ListenPacket(network, address) })
}

// Check returns an error if a "tcp", "udp" or "unix" socket cannot be opened at the address. It
// keeps nothing open. An address may be in use by an inherited socket.
func (s *Store) Check(network, address string) (err error) {
	var socket io.Closer
	if network == "udp" {
		socket, err = net.ListenPacket(network, address)
	} else {
		socket, err = new(Store).Listen("", network, address, 0o600)
	}
	switch {
	case err == nil:
		return socket.Close()
	case errors.Is(err, syscall.EADDRINUSE) && s.hasInherited(network, address):
		return nil
	}
	return err
}

// hasInherited reports whether an unclaimed socket has the port or the path of the address.
func (s *Store) hasInherited(network, address string) bool {
	place := func(address string) string { return address[strings.LastIndexAny(address, ":/")+1:] }
	for _, f := range s.inherited {
		var at net.Addr
		if l, err := net.FileListener(f); err == nil {
			at = l.Addr()
			_ = l.Close() // it is only a copy of f
		} else if c, err := net.FilePacketConn(f); err == nil {
			at = c.LocalAddr()
			_ = c.Close() // likewise
		}
		if at != nil && at.Network() == network && place(at.String()) == place(address) {
			return true
		}
	}
	return false
}

func open[T any](s *Store, purpose, address string, inherit func(*os.File) (T, error), bind func() (T, error)) (T, error) {
	// The name is a hash of the key, because systemd does not allow colons in socket names.
	key := purpose + " " + address
	name := fmt.Sprintf("%.12x", sha256.Sum256([]byte(key)))
	if f := s.inherited[name]; f != nil {
		if socket, err := inherit(f); err == nil {
			delete(s.inherited, name)
			s.kept[name] = purpose
			return socket, f.Close()
		}
		s.release(name)
	}
	socket, err := bind()
	// The address may be in use by an inherited socket that only the previous configuration needed.
	// Release such sockets and retry.
	for errors.Is(err, syscall.EADDRINUSE) {
		s.ReleaseUnused()
		if time.Since(s.released) > releaseTime {
			break
		}
		time.Sleep(releaseTime / 100)
		socket, err = bind()
	}
	if err == nil && s.Keeps() {
		s.kept[name] = purpose
		if err := deposit(s.notify, name, any(socket).(syscall.Conn)); err != nil {
			s.log.Warn("cannot pass a socket to systemd; it will not stay open across restarts", "socket", key, "error", err)
		}
	}
	return socket, err
}

// ReleaseUnused closes the inherited sockets that have not been claimed.
func (s *Store) ReleaseUnused() {
	for name := range s.inherited {
		s.release(name)
	}
}

// Release makes systemd close its copies of the sockets with the given purpose.
func (s *Store) Release(purpose string) {
	for name := range s.kept {
		if s.kept[name] == purpose {
			s.release(name)
		}
	}
}

// ReleaseAll makes systemd close all sockets, so that clients are refused instead of waiting for a
// process that cannot start.
func (s *Store) ReleaseAll() {
	s.ReleaseUnused()
	for name := range s.kept {
		s.release(name)
	}
}

func (s *Store) release(name string) {
	if f := s.inherited[name]; f != nil {
		f.Close()
	}
	delete(s.inherited, name)
	delete(s.kept, name)
	s.released = time.Now()
	Notify(s.log, "FDSTOREREMOVE=1\nFDNAME="+name)
}

// listenUnix listens on a Unix socket, replacing a stale socket file.
func (s *Store) listenUnix(path string, mode fs.FileMode) (net.Listener, error) {
	if path == "" || strings.HasPrefix(path, "@") {
		return nil, fmt.Errorf("invalid Unix socket path %q: a file system path is required", path)
	}
	if info, err := os.Lstat(path); err == nil {
		if info.Mode()&fs.ModeSocket == 0 {
			return nil, fmt.Errorf("%s exists and is not a socket: choose another path", path)
		}
		if conn, err := Dial(path); err == nil {
			conn.Close()
			return nil, fmt.Errorf("%s is in use by another process: %w", path, syscall.EADDRINUSE)
		}
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	short, done := shorten(path)
	defer done()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: short})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(!s.Keeps() && short == path)
	if err := os.Chmod(path, mode); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// Dial connects to a socket file.
func Dial(path string) (net.Conn, error) {
	short, done := shorten(path)
	defer done()
	return net.Dial("unix", short)
}
