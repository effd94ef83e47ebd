//go:build linux

package mmsg

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CanReusePort reports whether this platform supports ListenConfig.ReusePort.
const CanReusePort = true

func setOptions(fd uintptr, reusePort, pktinfo, v6 bool) error {
	if reusePort {
		if err := unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1); err != nil {
			return fmt.Errorf("set SO_REUSEPORT: %w", err)
		}
	}
	if !pktinfo {
		return nil
	}
	if v6 {
		return unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
	}
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
}

// mmsghdr matches the kernel's struct mmsghdr. Go adds the same padding as C does.
type mmsghdr struct {
	hdr unix.Msghdr
	len uint32
}

// controlSize is large enough for an IPv4 or IPv6 pktinfo control message.
const controlSize = 64

// A Batch holds the buffers of one receive loop. Each slot holds a received datagram and its source
// address, and has room for one reply.
type Batch struct {
	conn            *Conn
	size            int
	inSize, outSize int
	in, out         []byte
	names           []unix.RawSockaddrInet6 // also large enough for IPv4 addresses
	control         []byte

	recvHdrs []mmsghdr
	recvIovs []unix.Iovec
	sendHdrs []mmsghdr
	sendIovs []unix.Iovec
	queued   []message
	written  int // bytes used in out
	sent     int // how many elements of b.queued have been sent

	gsoControl []byte

	// recvFn and sendFn are the callbacks for syscall.RawConn. They are stored here so that they
	// are allocated only once. They leave their results in the fields received and errno.
	recvFn, sendFn func(fd uintptr) bool
	received       int
	errno          syscall.Errno
}

// NewBatch returns a batch with size slots. Received datagrams may have up to inSize bytes, and
// sent datagrams up to outSize bytes.
func (c *Conn) NewBatch(size, inSize, outSize int) *Batch {
	b := &Batch{
		conn: c, size: size, inSize: inSize, outSize: outSize,
		in: make([]byte, size*inSize), out: make([]byte, size*outSize),
		names:    make([]unix.RawSockaddrInet6, size),
		recvHdrs: make([]mmsghdr, size), recvIovs: make([]unix.Iovec, size),
		sendHdrs: make([]mmsghdr, size), sendIovs: make([]unix.Iovec, size),
		queued: make([]message, 0, size),
	}
	if c.wildcard {
		b.control = make([]byte, size*controlSize)
	}
	if !c.dialled {
		b.gsoControl = make([]byte, size*(controlSize+segmentSpace))
	}
	for i := range size {
		b.recvIovs[i].Base = &b.in[i*inSize]
		b.recvIovs[i].SetLen(inSize)
		b.recvHdrs[i].hdr.Iov = &b.recvIovs[i]
		b.recvHdrs[i].hdr.SetIovlen(1)
	}
	b.recvFn, b.sendFn = b.recvmmsg, b.sendmmsg
	return b
}

// Size returns the number of slots.
func (b *Batch) Size() int { return b.size }

// Recv waits for at least one datagram, receives up to Size datagrams and returns their number. It
// discards replies that were queued but not flushed.
func (b *Batch) Recv() (int, error) {
	for i := range b.size {
		h := &b.recvHdrs[i].hdr
		h.Name = (*byte)(unsafe.Pointer(&b.names[i]))
		h.Namelen = unix.SizeofSockaddrInet6
		h.Flags = 0
		if b.control != nil {
			h.Control = &b.control[i*controlSize]
			h.SetControllen(controlSize)
		}
	}
	b.received, b.errno = 0, 0
	b.resetQueue()
	if err := b.conn.raw.Read(b.recvFn); err != nil {
		return 0, err
	}
	if b.errno != 0 {
		return 0, b.errno
	}
	return b.received, nil
}

func (b *Batch) recvmmsg(fd uintptr) bool {
	for {
		n, _, e := unix.Syscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&b.recvHdrs[0])),
			uintptr(b.size), unix.MSG_DONTWAIT, 0, 0)
		switch e {
		case 0:
			b.received, b.errno = int(n), 0
			return true
		case unix.EINTR:
		case unix.EAGAIN:
			return false
		default:
			b.errno = e
			return true
		}
	}
}

// Packet returns the datagram in slot i. It is valid until the next Recv.
func (b *Batch) Packet(i int) []byte {
	n := min(int(b.recvHdrs[i].len), b.inSize)
	return b.in[i*b.inSize : i*b.inSize+n : i*b.inSize+n]
}

// Truncated reports whether the datagram in slot i was longer than its buffer.
func (b *Batch) Truncated(i int) bool { return b.recvHdrs[i].hdr.Flags&unix.MSG_TRUNC != 0 }

// From returns the source address of the datagram in slot i.
func (b *Batch) From(i int) netip.AddrPort {
	sa := &b.names[i]
	port := binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&sa.Port))[:])
	if sa.Family == unix.AF_INET {
		return netip.AddrPortFrom(netip.AddrFrom4((*unix.RawSockaddrInet4)(unsafe.Pointer(sa)).Addr), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16(sa.Addr), port)
}

// Sender returns the sender of the datagram in slot i, for use with [Conn.Send].
func (b *Batch) Sender(i int) Sender {
	to := Sender{addr: b.From(i)}
	if scope := b.names[i].Scope_id; b.names[i].Family == unix.AF_INET6 && scope != 0 {
		to.addr = netip.AddrPortFrom(to.addr.Addr().WithZone(strconv.FormatUint(uint64(scope), 10)), to.addr.Port())
	}
	if n := int(b.recvHdrs[i].hdr.Controllen); b.control != nil && n > 0 {
		b.clearInterface(i)
		to.control = slices.Clone(b.control[i*controlSize : i*controlSize+n])
	}
	return to
}

// Out returns the buffer in which to write the next datagram before calling Queue.
func (b *Batch) Out() []byte { return b.out[b.written : b.written+b.outSize : b.written+b.outSize] }

// Queue queues a datagram for the next Flush. The datagram consists of the first n bytes of the
// buffer that Out returned. It goes to the sender of the datagram in slot i or, on a dialled Conn,
// to the peer. Call Queue at most once per slot.
func (b *Batch) Queue(i, n int) {
	at := b.written
	b.written += n
	if b.coalesce(i, n) {
		return
	}
	m := len(b.queued)
	b.queued = append(b.queued, message{slot: i, size: n, length: 1})
	b.sendIovs[m].Base = &b.out[at]
	b.sendIovs[m].SetLen(n)
	b.sendHdrs[m].hdr = unix.Msghdr{Iov: &b.sendIovs[m]}
	h := &b.sendHdrs[m].hdr
	h.SetIovlen(1)
	if b.conn.dialled {
		return
	}
	from := &b.recvHdrs[i].hdr
	h.Name, h.Namelen = from.Name, from.Namelen
	if b.control != nil && from.Controllen > 0 {
		b.clearInterface(i)
		h.Control, h.Controllen = from.Control, from.Controllen
	}
}

// clearInterface clears the interface index in the pktinfo control message of datagram i. The
// message then sets only the reply's source address, and the routing table selects the route. The
// index is kept for a link-local address, because such an address is ambiguous without it.
func (b *Batch) clearInterface(i int) {
	c := b.control[i*controlSize : (i+1)*controlSize]
	h := (*unix.Cmsghdr)(unsafe.Pointer(&c[0]))
	data := c[unix.CmsgLen(0):]
	switch {
	case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO:
		clear(data[0:4])
	case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO:
		if !netip.AddrFrom16([16]byte(data[:16])).IsLinkLocalUnicast() {
			clear(data[16:20])
		}
	}
}

// Flush sends the queued datagrams. It silently drops any that the kernel rejects (no route, port
// zero, an earlier ICMP error from the peer), as the network might.
func (b *Batch) Flush() error {
	defer b.resetQueue()
	for b.sent < len(b.queued) {
		b.errno = 0
		if err := b.conn.raw.Write(b.sendFn); err != nil {
			return err
		}
		if b.errno != 0 {
			b.sendSeparately(b.sent)
			b.sent++
		}
	}
	return nil
}

func (b *Batch) resetQueue() { b.queued, b.written, b.sent = b.queued[:0], 0, 0 }

func (b *Batch) sendmmsg(fd uintptr) bool {
	for {
		n, _, e := unix.Syscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&b.sendHdrs[b.sent])),
			uintptr(len(b.queued)-b.sent), unix.MSG_DONTWAIT, 0, 0)
		switch e {
		case 0:
			b.sent += int(n)
			return true
		case unix.EINTR:
		case unix.EAGAIN:
			return false
		default:
			b.errno = e
			return true
		}
	}
}
