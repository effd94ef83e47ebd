package dnsport

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"time"
)

// socket is an abstract address, which belongs to the network namespace, as a port does. Its number
// is the protocol's version: each side sends its claim, with a byte for each field.
const socket = "@muster-dns-1"

// listen returns the holder's listener, or nil if the socket is in use.
func listen() net.Listener {
	l, _ := net.Listen("unix", socket)
	return l
}

// isMuster reports whether the holder is a Muster process, even one that hangs or has another user.
func isMuster(ctx context.Context) bool {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err == nil {
		conn.Close()
	}
	return err == nil || errors.Is(err, syscall.EAGAIN)
}

// ask tells the holder a claim, and returns the holder's.
func ask(ctx context.Context, own claim) (holder claim, answered bool) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return claim{}, false
	}
	return exchange(conn, own)
}

// awaitHigher answers other processes until one has a higher rank, and reports whether one did.
func awaitHigher(ctx context.Context, l net.Listener, own claim) bool {
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		conn, err := l.Accept()
		if err != nil {
			return false
		}
		if other, answered := exchange(conn, own); answered && other.rank > own.rank {
			return true
		}
	}
}

// exchange sends a claim and closes conn. It returns the other side's, unless that side belongs
// to another user, who must not be able to take over the host's DNS.
func exchange(conn net.Conn, own claim) (other claim, answered bool) {
	defer conn.Close()
	if !isTrusted(conn) || conn.SetDeadline(time.Now().Add(handoverTime)) != nil {
		return claim{}, false
	}
	if _, err := conn.Write([]byte{own.rank, own.settings}); err != nil {
		return claim{}, false
	}
	var message [2]byte
	_, err := conn.Read(message[:])
	return claim{message[0], message[1]}, err == nil
}

func isTrusted(conn net.Conn) (trusted bool) {
	raw, err := conn.(*net.UnixConn).SyscallConn()
	return err == nil && raw.Control(func(fd uintptr) {
		peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
		trusted = err == nil && int(peer.Uid) == os.Geteuid()
	}) == nil && trusted
}
