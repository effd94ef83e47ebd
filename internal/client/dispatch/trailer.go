package dispatch

import (
	"time"

	"google.golang.org/grpc/metadata"
)

// TrailerKey names the gRPC trailer that reports which requests were not executed. A trailer is
// needed because a member sends no more messages to a caller whose login is no longer valid.
//
// The value is a sequence of varints. The first is the sequence number of the last request that the
// member accepted. The rest are the sequence numbers of declined requests whose replies were not
// sent.
const TrailerKey = "muster-declined-bin"

// drainTime bounds how long a failed stream waits for the outcomes of its requests.
const drainTime = time.Second

// trailer stops accepting requests and returns the stream's trailer. The unsent argument holds the
// replies that could not be sent. The caller has cancelled p.ctx, so requests that have not begun
// are declined.
func (p *peer) trailer(unsent []byte) metadata.MD {
	timeout := time.NewTimer(drainTime)
	defer timeout.Stop()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for waiting := true; waiting && p.answered < p.open; {
		unsent = append(unsent, p.replies...)
		p.replies, p.open, p.answered = nil, p.open-p.answered, 0
		p.mu.Unlock()
		select {
		case <-p.wake:
		case <-timeout.C:
			waiting = false
		}
		p.mu.Lock()
	}
	value := appendNumbers(nil, p.last)
	for r, rest, ok := nextReply(append(unsent, p.replies...)); ok; r, rest, ok = nextReply(rest) {
		if r.outcome == declined || r.outcome == refused {
			value = appendNumbers(value, r.seq)
		}
	}
	return metadata.Pairs(TrailerKey, string(value))
}

// declineListed declines the requests on s that the trailer reports as not executed.
func (c *Client) declineListed(s *stream, trailer metadata.MD) {
	values := trailer.Get(TrailerKey)
	if len(values) != 1 {
		return
	}
	var n [1]uint64
	b, ok := next([]byte(values[0]), n[:], nil)
	if !ok {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current, s.unsent, s.sent = nil, nil, min(s.sent, n[0])
	s.last = s.sent // keeps the send method from raising s.sent again
	for b, ok = next(b, n[:], nil); ok; b, ok = next(b, n[:], nil) {
		if w, found := s.waiting[n[0]]; found {
			w.replies <- reply{outcome: declined}
			delete(s.waiting, n[0])
		}
	}
}
