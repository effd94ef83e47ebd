package h2load

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/musterhq/muster/internal/load/histogram"
)

// A session is the state of one connection. The caller passes received bytes to the feed method,
// and sends the bytes that accumulate in the out field. A session is not safe for concurrent use.
//
// Every client is either in the idle list or has a call in flight in a slot, unless the client only
// waits for pushed messages.
type session struct {
	cfg     *Config
	number  int // index of the connection
	load    *load
	next    func(client int, dst []byte) []byte
	receive func(client int, msg []byte, at time.Duration) error

	// The slots slice holds the calls in flight. A call's index is (stream ID / 2) % len(slots).
	// There are at least twice as many slots as clients. A new call skips any stream ID whose slot
	// is occupied.
	slots  []slot
	active int
	nextID uint32
	idle   []int    // clients that can start a call
	stream []uint32 // open stream of each client, or 0
	begun  int      // calls started, for rate limiting

	out []byte
	// These fields collect a header block that spans several frames.
	block       []byte
	blockStream uint32
	blockFlags  http2.Flags

	// first is the header block for the first call, and again is the block for all later calls.
	first, again []byte
	headers      *headerReader

	gotSettings  bool // the server's settings have arrived
	goingAway    bool
	maxFrame     int
	maxStreams   int
	streamWindow int64
	window       int64    // send window of the connection
	blocked      []uint32 // streams blocked by flow control, in order
	unacked      int64    // bytes received since the last window update

	stats stats
}

// A slot is a call in flight or an open stream.
type slot struct {
	id      uint32 // 0 if the slot is free
	client  int
	sent    time.Duration
	waiting bool // a reply is outstanding
	half    bool // end the stream once the request has been sent
	failed  bool // the Receive function rejected the reply
	http    int
	window  int64
	pending []byte // request bytes blocked by flow control
	partial []byte // incomplete reply message
	unread  int64  // bytes received since the last window update
}

// stats holds a session's counters.
type stats struct {
	begun, done uint64
	bytes       uint64
	errors      map[string]uint64
	latency     histogram.Histogram
}

// maxFailures is the number of distinct error messages that are counted separately.
const maxFailures = 16

func (s *stats) fail(what string) {
	if s.errors[what] == 0 && len(s.errors) >= maxFailures {
		what = "others"
	}
	s.errors[what]++
}

// load is the state that all sessions of a run share.
type load struct {
	left atomic.Int64 // calls that remain to be started
	done atomic.Int64 // successful calls, for progress reports
	stop atomic.Bool  // if set, no more calls are started
}

// forever is longer than any run.
const forever = time.Duration(1<<63 - 1)

func newSession(cfg *Config, number, clients int, l *load) *session {
	ring := 1
	for ring < 2*clients {
		ring <<= 1
	}
	s := &session{
		cfg: cfg, number: number, load: l,
		next:     cfg.Next(number),
		slots:    make([]slot, ring),
		nextID:   1,
		stream:   make([]uint32, clients),
		out:      openingBytes(),
		headers:  newHeaderReader(),
		maxFrame: defaultMaxFrame, maxStreams: clients, streamWindow: defaultWindow, window: defaultWindow,
		stats: stats{errors: map[string]uint64{}},
	}
	if cfg.Receive != nil {
		s.receive = cfg.Receive(number)
	}
	for c := range clients {
		s.idle = append(s.idle, c)
	}
	s.first, s.again = requestHeaders(cfg, cfg.Method)
	return s
}

// pump starts the calls that are due. It returns the time at which the next call is due. If the
// next call must wait for a reply, it returns the constant named forever.
func (s *session) pump(now time.Duration) (time.Duration, error) {
	for len(s.idle) > 0 && !s.load.stop.Load() && !s.goingAway {
		client := s.idle[len(s.idle)-1]
		if s.stream[client] == 0 && s.active >= s.maxStreams {
			break
		}
		from := now
		if s.cfg.Rate > 0 {
			// Offset each connection's schedule, so that the calls are evenly spaced.
			due := time.Duration((float64(s.begun)*float64(s.cfg.Conns) + float64(s.number)) / s.cfg.Rate * float64(time.Second))
			if due > now {
				return due, nil
			}
			from = due
		}
		if s.load.left.Add(-1) < 0 {
			s.load.stop.Store(true)
			break
		}
		s.begun++
		s.stats.begun++
		s.idle = s.idle[:len(s.idle)-1]
		if err := s.begin(client, from); err != nil {
			return 0, err
		}
	}
	return forever, nil
}

// waiting reports whether any reply is outstanding. It always returns true while a stream is open
// on which the server pushes messages.
func (s *session) waiting() bool { return len(s.idle) < len(s.stream) }

// begin starts a client's call.
func (s *session) begin(client int, at time.Duration) error {
	if id := s.stream[client]; id != 0 {
		sl := s.slot(id)
		sl.sent, sl.waiting = at, true
		s.message(sl)
		return nil
	}
	if s.nextID > maxStream-uint32(2*len(s.slots)) {
		return fmt.Errorf("a connection has exhausted its %d stream IDs: use more connections, or a smaller total", maxStream/2)
	}
	for s.slots[s.slotIndex(s.nextID)].id != 0 {
		s.nextID += 2
	}
	id := s.nextID
	s.nextID += 2
	sl := &s.slots[s.slotIndex(id)]
	*sl = slot{
		id: id, client: client, sent: at, waiting: true, half: !s.cfg.Stream,
		window: s.streamWindow, pending: sl.pending[:0], partial: sl.partial[:0],
	}
	s.active++
	s.out = appendFrame(s.out, len(s.first), http2.FrameHeaders, http2.FlagHeadersEndHeaders, id)
	s.out = append(s.out, s.first...)
	s.first = s.again
	if s.cfg.Stream {
		s.stream[client] = id
	}
	opening := 1
	if s.cfg.Opening != nil {
		opening = s.cfg.Opening(s.number)
	}
	for range opening {
		s.message(sl)
	}
	return nil
}

func (s *session) slotIndex(id uint32) uint32 { return id >> 1 & uint32(len(s.slots)-1) }

// slot returns the slot of a stream, or nil if the stream has ended.
func (s *session) slot(id uint32) *slot {
	if sl := &s.slots[s.slotIndex(id)]; id != 0 && sl.id == id {
		return sl
	}
	return nil
}

// The message method sends a client's next message. It encodes the message directly into s.out. If
// the message exceeds the frame size or a flow-control window, it is moved to sl.pending instead.
func (s *session) message(sl *slot) {
	at := len(s.out)
	flags := http2.Flags(0)
	if sl.half {
		flags = http2.FlagDataEndStream
	}
	s.out = appendFrame(s.out, 0, http2.FrameData, flags, sl.id)
	s.out = append(s.out, 0, 0, 0, 0, 0)
	s.out = s.next(sl.client, s.out)
	body := s.out[at+frameHeader:]
	binary.BigEndian.PutUint32(body[1:], uint32(len(body)-messagePrefix))
	n := int64(len(body))
	if len(sl.pending) == 0 && len(body) <= s.maxFrame && n <= sl.window && n <= s.window {
		s.out[at], s.out[at+1], s.out[at+2] = byte(n>>16), byte(n>>8), byte(n)
		sl.window -= n
		s.window -= n
		return
	}
	if len(sl.pending) == 0 {
		s.blocked = append(s.blocked, sl.id)
	}
	sl.pending = append(sl.pending, body...)
	s.out = s.out[:at]
	s.unblock()
}

// unblock resumes sending the messages that flow control has blocked, as far as the flow-control
// windows allow.
func (s *session) unblock() {
	still := s.blocked[:0]
	for _, id := range s.blocked {
		sl := s.slot(id)
		if sl == nil {
			continue // the stream has ended
		}
		sent := 0
		for sent < len(sl.pending) {
			n := min(int64(len(sl.pending)-sent), int64(s.maxFrame), sl.window, s.window)
			if n <= 0 {
				break
			}
			flags := http2.Flags(0)
			if sl.half && sent+int(n) == len(sl.pending) {
				flags = http2.FlagDataEndStream
			}
			s.out = appendFrame(s.out, int(n), http2.FrameData, flags, id)
			s.out = append(s.out, sl.pending[sent:sent+int(n)]...)
			sl.window -= n
			s.window -= n
			sent += int(n)
		}
		sl.pending = append(sl.pending[:0], sl.pending[sent:]...)
		if len(sl.pending) > 0 {
			still = append(still, id)
		}
	}
	s.blocked = still
}

// answered records the result of a call and marks its client as idle.
func (s *session) answered(sl *slot, now time.Duration, failure string) {
	if !sl.waiting {
		return
	}
	sl.waiting = false
	if failure == "" {
		s.stats.latency.Add(now - sl.sent)
		s.stats.done++
	} else {
		s.stats.fail(failure)
	}
	s.idle = append(s.idle, sl.client)
}

// end finishes a stream and frees its slot.
func (s *session) end(sl *slot, now time.Duration, failure string) {
	if s.cfg.Stream {
		s.stream[sl.client] = 0
		if failure == "" {
			failure = "stream ended by the server"
		}
		if !sl.waiting {
			s.stats.fail(failure)
		}
	}
	if len(sl.pending) > 0 { // the server replied before the request was complete
		s.out = appendFrame(s.out, 4, http2.FrameRSTStream, 0, sl.id)
		s.out = binary.BigEndian.AppendUint32(s.out, uint32(http2.ErrCodeCancel))
	}
	s.answered(sl, now, failure)
	sl.id = 0
	s.active--
}
