package mmsg

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"
)

// Conn is one UDP socket.
type Conn struct {
	udp *net.UDPConn
	raw syscall.RawConn
	// wildcard is set when replies must name the address they leave from.
	wildcard bool
	// dialled sockets send to their peer and need no address.
	dialled bool
	// trains tells that the kernel cuts large messages into datagrams, see couple.
	trains atomic.Bool
}

// ListenConfig says how a server's socket is opened.
type ListenConfig struct {
	// ReusePort lets several sockets of this process share the address, the kernel
	// spreading clients over them. Refused where CanReusePort is false.
	ReusePort bool
	// ReadBuffer is the kernel's receive buffer in bytes; 0 keeps the system's
	// default. The system may grant less.
	ReadBuffer int
}

// Listen opens a socket bound to addr.
func Listen(ctx context.Context, addr netip.AddrPort, cfg ListenConfig) (*Conn, error) {
	if cfg.ReusePort && !CanReusePort {
		return nil, fmt.Errorf("mmsg: this system does not share a UDP port among sockets: open one socket")
	}
	wildcard := addr.Addr().IsUnspecified()
	v6 := addr.Addr().Is6()
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var serr error
		if err := c.Control(func(fd uintptr) { serr = setOptions(fd, cfg.ReusePort, wildcard, v6) }); err != nil {
			return err
		}
		return serr
	}}
	network := "udp4"
	if v6 {
		network = "udp6"
		if wildcard {
			network = "udp" // [::] takes IPv4 as well, as net.Listen does for TCP
		}
	}
	pc, err := lc.ListenPacket(ctx, network, addr.String())
	if err != nil {
		return nil, err
	}
	udp := pc.(*net.UDPConn)
	if cfg.ReadBuffer > 0 {
		// The kernel caps this at net.core.rmem_max; less head-room is no failure.
		_ = udp.SetReadBuffer(cfg.ReadBuffer)
	}
	return newConn(udp, wildcard, false)
}

// Adopt takes over a bound socket. It closes the socket if it fails.
func Adopt(udp *net.UDPConn) (*Conn, error) {
	ip := udp.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
	c, err := newConn(udp, ip.IsUnspecified(), false)
	if err != nil {
		return nil, err
	}
	var set error
	if err := c.raw.Control(func(fd uintptr) { set = setOptions(fd, false, c.wildcard, ip.Is6()) }); err != nil || set != nil {
		return nil, errors.Join(err, set, udp.Close())
	}
	return c, nil
}

// Dial opens a socket connected to addr: queued datagrams go there and only its
// datagrams are received.
func Dial(ctx context.Context, addr netip.AddrPort) (*Conn, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "udp", addr.String())
	if err != nil {
		return nil, err
	}
	return newConn(c.(*net.UDPConn), false, true)
}

func newConn(udp *net.UDPConn, wildcard, dialled bool) (*Conn, error) {
	raw, err := udp.SyscallConn()
	if err != nil {
		_ = udp.Close()
		return nil, err
	}
	c := &Conn{udp: udp, raw: raw, wildcard: wildcard, dialled: dialled}
	if !dialled {
		_ = raw.Control(func(fd uintptr) { c.trains.Store(cutsTrains(fd)) }) // without them it works as well
	}
	return c, nil
}

// LocalAddr is the address the socket is bound to.
func (c *Conn) LocalAddr() netip.AddrPort {
	return c.udp.LocalAddr().(*net.UDPAddr).AddrPort()
}

// SetReadDeadline bounds the wait of Recv; the zero time waits for ever.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.udp.SetReadDeadline(t) }

// Close closes the socket and unblocks its users.
func (c *Conn) Close() error { return c.udp.Close() }

// Sender is who sent a datagram and where it arrived, for an answer that takes longer than
// its batch.
type Sender struct {
	addr    netip.AddrPort
	control []byte
}

// Send sends one datagram back to a sender, at once. One that the kernel refuses is dropped.
func (c *Conn) Send(p []byte, to Sender) {
	_, _, _ = c.udp.WriteMsgUDPAddrPort(p, to.control, to.addr)
}
