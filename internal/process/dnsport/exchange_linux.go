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
// is the protocol's version: each side sends its rank as one byte.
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

// ask tells the holder a rank, and returns the holder's.
func ask(ctx context.Context, rank byte) (holder byte, answered bool) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return 0, false
	}
	return exchange(conn, rank)
}

// awaitHigher answers other processes until one has a higher rank, and reports whether one did.
func awaitHigher(ctx context.Context, l net.Listener, rank byte) bool {
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		conn, err := l.Accept()
		if err != nil {
			return false
		}
		if other, answered := exchange(conn, rank); answered && other > rank {
			return true
		}
	}
}

// exchange sends a rank and closes conn. It returns the other side's rank, unless that side belongs
// to another user, who must not be able to take over the host's DNS.
func exchange(conn net.Conn, rank byte) (other byte, answered bool) {
	defer conn.Close()
	if !isTrusted(conn) || conn.SetDeadline(time.Now().Add(handoverTime)) != nil {
		return 0, false
	}
	message := []byte{rank}
	if _, err := conn.Write(message); err != nil {
		return 0, false
	}
	_, err := conn.Read(message)
	return message[0], err == nil
}

func isTrusted(conn net.Conn) (trusted bool) {
	raw, err := conn.(*net.UnixConn).SyscallConn()
	return err == nil && raw.Control(func(fd uintptr) {
		peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
		trusted = err == nil && int(peer.Uid) == os.Geteuid()
	}) == nil && trusted
}
