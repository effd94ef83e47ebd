package watch

import "github.com/musterhq/muster/internal/base/interval"

// A Backlog is the set of responses that one stream had not sent when Backlogs was called.
type Backlog struct {
	Client string // copied from Stream.Client
	stream *Stream
	last   uint64 // sequence number of the last entry in the stream's queue at that time
}

// Backlogs returns the backlog of each stream that watches any of keys and has unsent responses.
// Clients do not acknowledge responses, so a response counts as sent once it is written to the
// connection.
func (h *Hub) Backlogs(keys interval.Range) []Backlog {
	h.mu.Lock()
	defer h.mu.Unlock()
	var backlogs []Backlog
	for _, s := range h.mu.streams {
		s.mu.Lock()
		d := Backlog{Client: s.Client, stream: s, last: s.mu.queue.head + uint64(s.mu.queue.n)}
		if s.watchesLocked(keys) && !d.flushedLocked() {
			backlogs = append(backlogs, d)
		}
		s.mu.Unlock()
	}
	return backlogs
}

func (s *Stream) watchesLocked(keys interval.Range) bool {
	for _, w := range s.mu.watchers {
		if w.keys.Overlaps(keys) {
			return true
		}
	}
	return false
}

// Paid reports whether the whole backlog has been sent or the stream is closed.
func (d Backlog) Paid() bool {
	d.stream.mu.Lock()
	defer d.stream.mu.Unlock()
	return d.flushedLocked()
}

// flushedLocked reports whether the backlog has been sent. It relies on the stream's reader
// goroutine to send each response before it dequeues the next.
func (d Backlog) flushedLocked() bool {
	m := &d.stream.mu
	return m.closed || m.behind == 0 && (m.waiting || m.queue.head > d.last)
}

// String returns the client's name.
func (d Backlog) String() string { return d.Client }
