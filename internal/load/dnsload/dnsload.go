package dnsload

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/mmsg"
	"github.com/musterhq/muster/internal/load/histogram"
)

// Config describes a load.
type Config struct {
	// Addr is the server's address as ip:port.
	Addr string
	// Every name is queried with every type, round-robin. Types defaults to A.
	Names []string
	Types []uint16
	// Connections is the number of sockets, each with its own goroutine; 0 means 4. The server
	// distributes sockets among its read loops, so use several sockets per server core.
	Connections int
	// Window is how many queries a connection keeps in flight; 0 means 32.
	Window int
	// The run ends after Total queries or after Duration, whichever comes first. At least one of
	// them must be set.
	Total    int
	Duration time.Duration
	// Timeout is the time after which an unanswered query counts as lost; 0 means 1 s.
	Timeout time.Duration
	// UDPSize is advertised in an OPT record; 0 omits the record.
	UDPSize uint16
}

// A Report holds the results of a run.
type Report struct {
	Sent, Received, Lost uint64
	Truncated            uint64
	// Rcodes counts replies by response code, such as "NOERROR".
	Rcodes map[string]uint64
	// Answers counts records in the replies' answer sections.
	Answers uint64
	// Bytes is the total size of the replies, without UDP and IP headers.
	Bytes   uint64
	Elapsed time.Duration
	Latency histogram.Histogram
}

// QPS returns the number of replies per second.
func (r *Report) QPS() float64 { return float64(r.Received) / r.Elapsed.Seconds() }

func (cfg *Config) setDefaults() error {
	if len(cfg.Names) == 0 {
		return errors.New("dnsload: at least one name is required")
	}
	if cfg.Total <= 0 && cfg.Duration <= 0 {
		return errors.New("dnsload: Total or Duration is required")
	}
	cfg.Connections = cmp.Or(cfg.Connections, 4)
	cfg.Window = cmp.Or(cfg.Window, 32)
	if cfg.Connections < 0 || cfg.Window < 0 || cfg.Window > maxWindow {
		return fmt.Errorf("dnsload: invalid Connections %d or Window %d: both must be at least 1, and Window at most %d", cfg.Connections, cfg.Window, maxWindow)
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Second)
	if len(cfg.Types) == 0 {
		cfg.Types = []uint16{dns.TypeA}
	}
	return nil
}

// maxWindow limits the number of queries in flight on a connection. With this limit, each slot can
// cycle through at least 64 query IDs, so a late reply is not mistaken for the reply to a newer
// query.
const maxWindow = 1024

// Run executes a load and waits for it to finish. Cancelling ctx ends it early without an error.
func Run(ctx context.Context, cfg Config) (Report, error) {
	if err := cfg.setDefaults(); err != nil {
		return Report{}, err
	}
	addr, err := netip.ParseAddrPort(cfg.Addr)
	if err != nil {
		return Report{}, fmt.Errorf("dnsload: server %q: use an IP address and a port: %w", cfg.Addr, err)
	}
	queries, err := pack(&cfg)
	if err != nil {
		return Report{}, err
	}
	if cfg.Duration > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cfg.Duration)
		defer cancel()
	}
	var left atomic.Int64
	left.Store(int64(cfg.Total))
	if cfg.Total <= 0 {
		left.Store(1 << 62)
	}

	workers := make([]*worker, cfg.Connections)
	for i := range workers {
		c, err := mmsg.Dial(context.WithoutCancel(ctx), addr) // a UDP dial does not block
		if err != nil {
			for _, w := range workers[:i] {
				_ = w.conn.Close()
			}
			return Report{}, fmt.Errorf("dnsload: connect to %s: %w", addr, err)
		}
		workers[i] = &worker{
			cfg: &cfg, conn: c, queries: queries, next: i * len(queries) / len(workers), left: &left,
			slots: make([]slot, cfg.Window), free: make([]uint16, 0, cfg.Window),
		}
	}
	start := time.Now()
	errs := make([]error, len(workers))
	var wg sync.WaitGroup
	for i, w := range workers {
		wg.Go(func() { errs[i] = w.run(ctx) })
	}
	wg.Wait()
	r := Report{Rcodes: map[string]uint64{}, Elapsed: time.Since(start)}
	for _, w := range workers {
		w.addTo(&r)
	}
	return r, errors.Join(errs...)
}

// pack encodes the queries, with ID 0.
func pack(cfg *Config) ([][]byte, error) {
	var queries [][]byte
	for _, name := range cfg.Names {
		for _, t := range cfg.Types {
			var m dns.Msg
			m.SetQuestion(dns.Fqdn(name), t)
			m.Id, m.RecursionDesired = 0, false
			if cfg.UDPSize > 0 {
				m.SetEdns0(cfg.UDPSize, false)
			}
			b, err := m.Pack()
			if err != nil {
				return nil, fmt.Errorf("dnsload: name %q: %w", name, err)
			}
			queries = append(queries, b)
		}
	}
	return queries, nil
}

// A slot tracks one query that is in flight on a connection.
type slot struct {
	id   uint16
	busy bool
	sent time.Time
}

type worker struct {
	cfg     *Config
	conn    *mmsg.Conn
	queries [][]byte
	next    int
	left    *atomic.Int64
	slots   []slot
	free    []uint16
	ended   bool // if set, no more queries are sent

	sent, received, lost, truncated, answers, bytes uint64
	rcodes                                          [16]uint64
	latency                                         histogram.Histogram
}

// maxQuery is the maximum size of a packed query: header, name, type, class and OPT.
const maxQuery = 12 + 255 + 4 + 11

// maxReply is the size of a receive buffer. Truncation is harmless, because only the header is
// parsed.
const maxReply = 4096

func (w *worker) run(ctx context.Context) error {
	defer func() { _ = w.conn.Close() }()
	for i := range w.slots {
		w.slots[i].id = uint16(i)
		w.free = append(w.free, uint16(i))
	}
	batch := w.conn.NewBatch(min(w.cfg.Window, 64), maxReply, maxQuery)
	stop := context.AfterFunc(ctx, func() { _ = w.conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	var deadline time.Time
	for {
		w.ended = w.ended || ctx.Err() != nil
		now := time.Now()
		for !w.ended && len(w.free) > 0 {
			if err := w.send(batch, now); err != nil {
				return err
			}
		}
		busy := len(w.slots) - len(w.free)
		if ctx.Err() != nil || busy == 0 {
			return nil // queries still in flight count as neither received nor lost
		}
		// Setting a deadline is expensive, so the deadline is moved only twice per timeout period.
		if deadline.Sub(now) < w.cfg.Timeout/2 {
			deadline = now.Add(w.cfg.Timeout)
			_ = w.conn.SetReadDeadline(deadline)
			if ctx.Err() != nil {
				return nil
			}
		}
		n, err := batch.Recv()
		now = time.Now()
		switch {
		case err == nil:
			w.receive(batch, n, now)
		case errors.Is(err, os.ErrDeadlineExceeded):
			w.expire(now)
		case errors.Is(err, net.ErrClosed):
			return err
		default: // connection refused
			w.expire(now.Add(w.cfg.Timeout))
			if w.received == 0 {
				return fmt.Errorf("dnsload: receive from %s: %w", w.cfg.Addr, err)
			}
		}
	}
}

// send sends one batch of queries, using a free slot for each query.
func (w *worker) send(b *mmsg.Batch, now time.Time) error {
	n := min(len(w.free), b.Size())
	if left := w.left.Add(int64(-n)); left < 0 {
		n += int(max(left, int64(-n)))
		w.ended = true
	}
	for i := range n {
		at := w.free[len(w.free)-1]
		w.free = w.free[:len(w.free)-1]
		s := &w.slots[at]
		// Give the slot a new query ID. The ID modulo the number of slots must equal the slot's
		// index. Adding the number of slots keeps that true unless the ID overflows; in that case,
		// start again at the index.
		s.id += uint16(len(w.slots))
		if int(s.id)%len(w.slots) != int(at) {
			s.id = at
		}
		s.busy, s.sent = true, now
		out := b.Out()
		size := copy(out, w.queries[w.next])
		binary.BigEndian.PutUint16(out, s.id)
		b.Queue(i, size)
		if w.next++; w.next == len(w.queries) {
			w.next = 0
		}
	}
	w.sent += uint64(n)
	return b.Flush()
}

func (w *worker) receive(b *mmsg.Batch, n int, now time.Time) {
	for i := range n {
		p := b.Packet(i)
		if len(p) < 12 || p[2]&0x80 == 0 {
			continue
		}
		id := binary.BigEndian.Uint16(p)
		at := int(id) % len(w.slots)
		s := &w.slots[at]
		if !s.busy || s.id != id {
			continue // the query was already counted as lost
		}
		s.busy = false
		w.free = append(w.free, uint16(at))
		w.received++
		w.bytes += uint64(len(p))
		w.rcodes[p[3]&0x0f]++
		w.answers += uint64(binary.BigEndian.Uint16(p[6:]))
		if p[2]&0x02 != 0 {
			w.truncated++
		}
		w.latency.Add(now.Sub(s.sent))
	}
}

// expire counts the queries that have timed out as lost.
func (w *worker) expire(now time.Time) {
	for i := range w.slots {
		if s := &w.slots[i]; s.busy && now.Sub(s.sent) >= w.cfg.Timeout {
			s.busy = false
			w.free = append(w.free, uint16(i))
			w.lost++
		}
	}
}

func (w *worker) addTo(r *Report) {
	r.Sent += w.sent
	r.Received += w.received
	r.Lost += w.lost
	r.Truncated += w.truncated
	r.Answers += w.answers
	r.Bytes += w.bytes
	r.Latency.Merge(&w.latency)
	for rcode, n := range w.rcodes {
		if n > 0 {
			r.Rcodes[dns.RcodeToString[rcode]] += n
		}
	}
}
