//go:build !linux

package mmsg

import (
	"net/netip"
)

// CanReusePort reports whether this platform supports ListenConfig.ReusePort.
const CanReusePort = false

func setOptions(uintptr, bool, bool, bool) error { return nil }

func supportsGSO(uintptr) bool { return false }

// A Batch holds the buffers of one receive loop. On this platform it has a single slot.
type Batch struct {
	conn    *Conn
	in, out []byte
	n       int
	from    netip.AddrPort
	queued  int
}

// NewBatch returns a batch with one slot, regardless of the requested size.
func (c *Conn) NewBatch(_, inSize, outSize int) *Batch {
	return &Batch{conn: c, in: make([]byte, inSize+1), out: make([]byte, outSize)}
}

// Size returns the number of slots.
func (b *Batch) Size() int { return 1 }

// Recv waits for one datagram.
func (b *Batch) Recv() (int, error) {
	b.queued = 0
	n, from, err := b.conn.udp.ReadFromUDPAddrPort(b.in)
	if err != nil {
		return 0, err
	}
	b.n, b.from = n, from
	return 1, nil
}

// Packet returns the received datagram. It is valid until the next Recv.
func (b *Batch) Packet(int) []byte { return b.in[:min(b.n, len(b.in)-1)] }

// Truncated reports whether the datagram was longer than its buffer.
func (b *Batch) Truncated(int) bool { return b.n == len(b.in) }

// From returns the source address of the datagram.
func (b *Batch) From(int) netip.AddrPort { return b.from }

// Sender returns the sender of the datagram, for use with [Conn.Send].
func (b *Batch) Sender(int) Sender { return Sender{addr: b.from} }

// Out returns the buffer in which to write the reply before calling Queue.
func (b *Batch) Out() []byte { return b.out }

// Queue selects the first n bytes of Out as the datagram for the next Flush.
func (b *Batch) Queue(_, n int) { b.queued = n }

// Flush sends the queued datagram. It silently drops a datagram that the system rejects.
func (b *Batch) Flush() error {
	if b.queued == 0 {
		return nil
	}
	if b.conn.dialled {
		_, _ = b.conn.udp.Write(b.out[:b.queued])
	} else {
		_, _ = b.conn.udp.WriteToUDPAddrPort(b.out[:b.queued], b.from)
	}
	b.queued = 0
	return nil
}
