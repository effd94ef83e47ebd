package budget

import (
	"context"
	"errors"
	"io"
	"sync"
)

const (
	// freeBytes is how many bytes of a message of unknown length are read before memory is reserved
	// for the message. It is less than the constant Small, because any number of clients may be
	// waiting for a reservation. Each of them holds a buffer that is larger than the bytes read so
	// far.
	freeBytes = 6 << 10
	// firstReserve is the amount reserved once a message of unknown length exceeds freeBytes.
	firstReserve = 1 << 20
	// maxReserve bounds the reservation for a body with a Content-Length. Further bytes are charged
	// as they arrive.
	maxReserve = 4 << 20
	// maxUploads is the maximum number of one account's uploads that may wait for memory. The
	// server cannot notice that a client has disconnected until it reads the request body. Without
	// this limit, abandoned uploads could accumulate in the queue indefinitely.
	maxUploads = 1024
)

// Meter charges the messages that a handler reads from its client to the inbound budget.
type Meter struct {
	ctx context.Context // context of the meter's request
	x   *exchange
	r   io.Reader

	mu             sync.Mutex // guards the fields below
	hold           *Hold
	read, reserved int
	closed         bool
}

// NewMeter returns a Meter that reads from r. The caller must call Release after each message, and
// Close at the end.
func NewMeter(ctx context.Context, r io.Reader) *Meter {
	return &Meter{ctx: ctx, x: exchangeOf(ctx), r: r}
}

// Read implements io.Reader. After the first few kilobytes of a message, it waits for free memory.
func (m *Meter) Read(p []byte) (int, error) {
	if m.x == nil {
		return m.r.Read(p)
	}
	m.mu.Lock()
	hold, large := m.hold, m.read >= freeBytes
	m.mu.Unlock()
	if hold == nil && large {
		if err := m.reserve(firstReserve); err != nil {
			return 0, err
		}
		return m.Read(p)
	}
	if hold == nil {
		p = p[:min(len(p), freeBytes)]
	}
	hold.Progress()
	n, err := m.r.Read(p)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.read += n; m.hold != nil && m.read > m.reserved {
		m.hold.Charge(copies * (m.read - m.reserved))
		m.reserved = m.read
	}
	if errors.Is(err, io.EOF) && m.reserved > m.read {
		m.hold.Release(copies * (m.reserved - m.read))
		m.reserved = m.read
	}
	m.hold.Busy()
	return n, err
}

func (m *Meter) reserve(n int) error {
	if m.x.budget.Inbound().refuseIfQueued(m.x.account, maxUploads) {
		return m.x.note(ErrExhausted)
	}
	hold := m.x.budget.Inbound().Open(m.x.account, m.x.abort)
	if err := hold.Acquire(m.ctx, copies*n); err != nil {
		return m.x.note(err)
	}
	hold.Busy()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hold, m.reserved = hold, n
	if m.closed {
		hold.Close()
	}
	return nil
}

// Release releases the memory charged for the message that has been read.
func (m *Meter) Release() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hold.Close()
	m.hold, m.read, m.reserved = nil, 0, 0
}

// Close releases all bytes, including those that a concurrent Read is about to reserve.
func (m *Meter) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	m.hold.Close()
}
