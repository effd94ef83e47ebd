package mmsg

import (
	"bytes"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Consecutive replies to one client are combined into one message if they have the same length;
// only the last may be shorter. The message passes through the kernel once and is then split into
// datagrams (UDP_SEGMENT in udp(7), since Linux 4.18). This almost halves the cost of serving
// clients that send many queries from few sockets, such as forwarding resolvers.

const (
	// maxSegments is chosen so that this many segments of maxSegmentSize fit in a datagram. Older
	// kernels allow at most 64.
	maxSegments = 50
	// maxSegmentSize is in bytes. A larger segment may exceed the path MTU, and segments cannot be
	// fragmented.
	maxSegmentSize = 1232
	segmentSpace   = 24 // CMSG_SPACE(2): size of the control message for the segment size
)

// A message is one or more queued replies that are sent together.
type message struct {
	slot   int // slot of the datagram that the first reply answers
	size   int // size of each reply except the last
	length int // number of replies
	closed bool
}

// supportsGSO reports whether the kernel supports UDP_SEGMENT on the socket.
func supportsGSO(fd uintptr) bool {
	_, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT)
	return err == nil
}

// coalesce tries to append slot i's reply of n bytes to the last queued message, and reports
// whether it did.
func (b *Batch) coalesce(i, n int) bool {
	m := len(b.queued) - 1
	if m < 0 || !b.conn.gso.Load() {
		return false
	}
	t := &b.queued[m]
	if t.closed || t.length == maxSegments || t.size > maxSegmentSize || n > t.size || b.names[i] != b.names[t.slot] {
		return false
	}
	if b.control != nil {
		b.clearInterface(i)
		if !bytes.Equal(b.pktinfo(i), b.pktinfo(t.slot)) {
			return false
		}
	}
	h := &b.sendHdrs[m].hdr
	if t.length == 1 {
		space := b.gsoControl[m*(controlSize+segmentSpace) : (m+1)*(controlSize+segmentSpace)]
		used := copy(space, b.pktinfo(t.slot))
		c := (*unix.Cmsghdr)(unsafe.Pointer(&space[used]))
		c.Level, c.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
		c.SetLen(unix.CmsgLen(2))
		*(*uint16)(unsafe.Pointer(&space[used+unix.CmsgLen(0)])) = uint16(t.size)
		h.Control = &space[0]
		h.SetControllen(used + segmentSpace)
	}
	t.length++
	t.closed = n < t.size // a shorter segment must be the last
	h.Iov.SetLen(int(h.Iov.Len) + n)
	return true
}

// pktinfo returns the control message that holds the destination address of slot i's datagram.
func (b *Batch) pktinfo(i int) []byte {
	if b.control == nil {
		return nil
	}
	return b.control[i*controlSize : i*controlSize+int(b.recvHdrs[i].hdr.Controllen)]
}

// sendSeparately sends the replies in message m as individual datagrams, after the kernel has
// rejected the combined message.
func (b *Batch) sendSeparately(m int) {
	t, iov := &b.queued[m], &b.sendIovs[m]
	if t.length == 1 {
		return
	}
	if b.errno == unix.EIO { // the outgoing device does not support GSO
		b.conn.gso.Store(false)
	}
	to := b.Sender(t.slot)
	for reply := range slices.Chunk(unsafe.Slice(iov.Base, iov.Len), t.size) {
		b.conn.Send(reply, to)
	}
}
