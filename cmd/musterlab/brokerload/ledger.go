package brokerload

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/load/histogram"
)

// idSize is the size of the ID with which each message begins.
const idSize = 8

// A ledger tracks the messages that have not reached all their receivers, and limits their number.
type ledger struct {
	copies int           // deliveries of each message
	window chan struct{} // holds a token for each pending message

	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]*delivery
	delays  histogram.Histogram // from the start of a send to its last delivery
}

type delivery struct {
	caller  int
	sent    time.Time
	awaited int
}

func newLedger(copies, window int) *ledger {
	return &ledger{copies: copies, window: make(chan struct{}, window), pending: map[uint64]*delivery{}}
}

// next waits for room in the window and returns a caller's next message, or nil if ctx ends.
func (l *ledger) next(ctx context.Context, caller int, template []byte) []byte {
	if ctx.Err() != nil {
		return nil
	}
	select {
	case l.window <- struct{}{}:
	case <-ctx.Done():
		return nil
	}

	value := slices.Clone(template)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastID++
	l.pending[l.lastID] = &delivery{caller, time.Now(), l.copies}
	binary.BigEndian.PutUint64(value, l.lastID)
	return value
}

// receive records a delivery. A subscriber passes its own map, in which receive keeps the last ID of
// each caller. A queue's worker passes nil.
func (l *ledger) receive(value []byte, last map[int]uint64) error {
	if len(value) < idSize {
		return fmt.Errorf("received a gap or a truncated message of %d bytes", len(value))
	}
	id := binary.BigEndian.Uint64(value)

	l.mu.Lock()
	defer l.mu.Unlock()
	d := l.pending[id]
	if d == nil || id <= last[d.caller] {
		return fmt.Errorf("message %d arrived twice or out of order", id)
	}
	if last != nil {
		last[d.caller] = id
	}
	if d.awaited--; d.awaited == 0 {
		l.delays.Add(time.Since(d.sent))
		delete(l.pending, id)
		<-l.window
	}
	return nil
}

// settle waits for the pending messages, and returns the delays of all messages since its last call.
// No call of next may be in progress.
func (l *ledger) settle(ctx context.Context) (*histogram.Histogram, error) {
	for range cap(l.window) {
		select {
		case l.window <- struct{}{}:
		case <-ctx.Done():
			l.mu.Lock()
			defer l.mu.Unlock()
			return nil, fmt.Errorf("%d messages did not arrive: %w", len(l.pending), context.Cause(ctx))
		}
	}
	for range cap(l.window) {
		<-l.window
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	delays := l.delays
	l.delays = histogram.Histogram{}
	return &delays, nil
}
