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
	// wildcard is set if the socket is bound to a wildcard address. Each reply must then specify
	// its source address.
	wildcard bool
	// dialled is set if the socket is connected, so datagrams need no destination address.
	dialled bool
	// gso is set if the kernel supports UDP segmentation offload; see coalesce.
	gso atomic.Bool
}

// ListenConfig holds the options for [Listen].
type ListenConfig struct {
	// ReusePort lets several sockets share the address; the kernel distributes clients among them.
	// Listen fails if it is set and CanReusePort is false.
	ReusePort bool
	// ReadBuffer is the requested receive buffer size in bytes. Zero keeps the system's default.
	ReadBuffer int
}

// Listen opens a socket bound to addr.
func Listen(ctx context.Context, addr netip.AddrPort, cfg ListenConfig) (*Conn, error) {
	if cfg.ReusePort && !CanReusePort {
		return nil, fmt.Errorf("mmsg: this system cannot share a UDP port among sockets: use a single socket")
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
			network = "udp" // [::] also accepts IPv4, as net.Listen does for TCP
		}
	}
	pc, err := lc.ListenPacket(ctx, network, addr.String())
	if err != nil {
		return nil, err
	}
	udp := pc.(*net.UDPConn)
	if cfg.ReadBuffer > 0 {
		// The kernel caps this at net.core.rmem_max. A smaller buffer is not an error.
		_ = udp.SetReadBuffer(cfg.ReadBuffer)
	}
	return newConn(udp, wildcard, false)
}

// Adopt returns a Conn that takes ownership of a bound socket. On error it closes the socket.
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

// Dial opens a socket connected to addr. It sends to and receives from only that address.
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
		_ = raw.Control(func(fd uintptr) { c.gso.Store(supportsGSO(fd)) }) // GSO is optional
	}
	return c, nil
}

// LocalAddr returns the address that the socket is bound to.
func (c *Conn) LocalAddr() netip.AddrPort {
	return c.udp.LocalAddr().(*net.UDPAddr).AddrPort()
}

// SetReadDeadline sets the deadline for Recv. The zero time means no deadline.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.udp.SetReadDeadline(t) }

// Close closes the socket and unblocks pending calls.
func (c *Conn) Close() error { return c.udp.Close() }

// A Sender holds the addresses of a received datagram. With it, a reply can be sent even after the
// batch that held the datagram has been reused.
type Sender struct {
	addr    netip.AddrPort
	control []byte
}

// Send immediately sends one datagram as a reply to the given Sender. If the kernel rejects the
// datagram, it is dropped.
func (c *Conn) Send(p []byte, to Sender) {
	_, _, _ = c.udp.WriteMsgUDPAddrPort(p, to.control, to.addr)
}
