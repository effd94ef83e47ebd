package socket

import (
	"net"
	"sync"
)

const (
	// A connection's own buffer starts at firstBuffer bytes. It doubles whenever a read fills it,
	// up to smallBuffer bytes.
	firstBuffer, smallBuffer = 256, 4 << 10
	largeBuffer              = 32 << 10
)

var largeBuffers = sync.Pool{New: func() any { return new([largeBuffer]byte) }}

// Buffered returns a connection with buffered reads, for use by one reading goroutine. It waits for
// data with a small private buffer, and borrows a large buffer from a pool while more data arrives
// than fits in the small one.
func Buffered(c net.Conn) net.Conn { return &buffered{Conn: c, small: make([]byte, firstBuffer)} }

type buffered struct {
	net.Conn
	small  []byte
	large  *[largeBuffer]byte
	filled bool // the last read filled its buffer
	unread []byte
	err    error // returned once the buffered bytes are consumed
}

func (b *buffered) Read(p []byte) (n int, err error) {
	if len(b.unread) == 0 && len(p) > 0 {
		b.fill()
	}
	n = copy(p, b.unread)
	if b.unread = b.unread[n:]; len(b.unread) == 0 {
		if b.large != nil {
			largeBuffers.Put(b.large)
		}
		b.unread, b.large, b.err, err = nil, nil, nil, b.err
	}
	return n, err
}

func (b *buffered) fill() {
	into := b.small
	if b.filled {
		if len(b.small) < smallBuffer {
			b.small = make([]byte, 2*len(b.small))
		}
		b.large = largeBuffers.Get().(*[largeBuffer]byte)
		into = b.large[:]
	}
	n, err := b.Conn.Read(into)
	b.unread, b.filled, b.err = into[:n], n == len(into), err
}
