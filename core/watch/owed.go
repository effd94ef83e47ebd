package watch

import "github.com/musterhq/muster/internal/interval"

// Debt is what one stream's client had yet to be sent when Owed was called.
type Debt struct {
	Client string // as Stream.Client says
	stream *Stream
	last   uint64 // number of the last response that waited then
}

// Owed lists the streams that watch any of keys and whose clients have yet to be sent something. Clients say nothing of what
// they receive: sent is what their connection has taken.
func (h *Hub) Owed(keys interval.Range) []Debt {
	h.mu.Lock()
	defer h.mu.Unlock()
	var debts []Debt
	for _, s := range h.mu.streams {
		s.mu.Lock()
		d := Debt{Client: s.Client, stream: s, last: s.mu.queue.head + uint64(s.mu.queue.n)}
		if s.watchesLocked(keys) && !d.paidLocked() {
			debts = append(debts, d)
		}
		s.mu.Unlock()
	}
	return debts
}

func (s *Stream) watchesLocked(keys interval.Range) bool {
	for _, w := range s.mu.watchers {
		if w.keys.Overlaps(keys) {
			return true
		}
	}
	return false
}

// Paid reports whether all of it has been sent, or the stream has ended.
func (d Debt) Paid() bool {
	d.stream.mu.Lock()
	defer d.stream.mu.Unlock()
	return d.paidLocked()
}

// paidLocked: who pulls a response has sent the one before it.
func (d Debt) paidLocked() bool {
	m := &d.stream.mu
	return m.closed || m.behind == 0 && (m.waiting || m.queue.head > d.last)
}

// String names the client.
func (d Debt) String() string { return d.Client }
