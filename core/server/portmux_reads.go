package server

import (
	"net/netip"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync"
	"time"
)

// The scheduler serves all runnable goroutines in turn. If thousands of connections have input, each
// step of raft and of every request waits for all of them, so nothing finishes in time and the clients'
// retries keep the member overloaded. Input therefore waits until the scheduler's queue is short.
const (
	// maxRunnable is the length of that queue, per processor, above which input waits.
	maxRunnable = 16
	// However long the queue is, each pass through it admits this many reads of each size.
	minSmallReads, minReads = 32, 8
	// admissionTime is for how long an admitted connection may read, so that it can catch up.
	admissionTime = 10 * time.Millisecond
	// Each byte extends that time, so that a large request, and a renewal behind it, need not wait again.
	admissionPerByte = time.Microsecond
	// smallRead is the size of a TLS record with a renewal or an acknowledgement. Such reads have
	// their own queue, so that connected hosts do not wait behind those that are setting up streams.
	smallRead = 64
	// maxAhead is the number of reads that may precede a handshake. A new connection needs far fewer to
	// set up its streams, so handshakes cannot lengthen the queue, and busy clients cannot shut them out.
	maxAhead = 128
)

// A readQueue admits reads as fast as the member can handle them. Senders take turns, so one sender's
// many connections do not delay another's.
type readQueue struct {
	mu      sync.Mutex
	credit  int                      // reads that may pass before the scheduler's queue is measured again
	waiting []waitingRead            // each sender's next read; a goroutine runs drain while this is not empty
	later   map[sender][]waitingRead // the other reads of each sender in waiting
}

// A sender is the connections of one host that share a certificate and a user, or that host's handshakes.
type sender struct {
	host              netip.Addr
	certificate, user string
	connecting        bool
}

type waitingRead struct {
	from     sender
	since    time.Time
	admitted chan struct{}
}

// awaitAdmission is called when n bytes or an error have been read. It waits until the member has time
// to handle them.
func (c *clientConn) awaitAdmission(n int) {
	if time.Until(c.admittedUntil) <= 0 {
		from := sender{host: c.host, certificate: c.client.CommonName, user: c.client.User()}
		if n > 0 && n <= smallRead {
			c.mux.smallReads.wait(from, minSmallReads)
		} else {
			c.mux.reads.wait(from, minReads)
		}
		c.admittedUntil = time.Now().Add(admissionTime)
	}
	c.admittedUntil = c.admittedUntil.Add(time.Duration(n) * admissionPerByte)
}

// wait returns when the caller is admitted. All callers must pass the same minimum batch size.
func (q *readQueue) wait(from sender, least int) {
	q.mu.Lock()
	if q.credit == 0 && len(q.waiting) == 0 {
		q.credit = spareRunnable()
	}
	if q.credit > 0 {
		q.credit--
		q.mu.Unlock()
		return
	}
	if q.later == nil {
		q.later = map[sender][]waitingRead{}
	}
	if len(q.waiting) == 0 {
		go q.drain(least)
	}
	r := waitingRead{from, time.Now(), make(chan struct{})}
	if later, ok := q.later[from]; ok {
		q.later[from] = append(later, r)
	} else {
		q.enqueue(r, nil)
	}
	q.mu.Unlock()
	<-r.admitted
}

// enqueue gives a sender its next turn, for the read r. The caller must hold q.mu.
func (q *readQueue) enqueue(r waitingRead, later []waitingRead) {
	position := len(q.waiting)
	if r.from.connecting {
		position = min(position, maxAhead)
	}
	q.waiting, q.later[r.from] = slices.Insert(q.waiting, position, r), later
}

// drain admits a batch after each pass through the scheduler's queue, until no read is waiting.
func (q *readQueue) drain(least int) {
	for more := true; more; {
		runtime.Gosched()
		n := max(spareRunnable(), least)
		q.mu.Lock()
		for ; n > 0 && more; n-- {
			r := q.waiting[0]
			q.waiting = q.waiting[1:]
			if later := q.later[r.from]; len(later) > 0 {
				q.enqueue(later[0], later[1:])
			} else {
				delete(q.later, r.from)
			}
			close(r.admitted)
			more = len(q.waiting) > 0
		}
		q.mu.Unlock()
	}
}

// delay returns how long the first read has been waiting, or 0 if there is none.
func (q *readQueue) delay() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		return 0
	}
	return time.Since(q.waiting[0].since)
}

// spareRunnable returns how many more goroutines fit into the scheduler's queue.
func spareRunnable() int {
	sample := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(sample)
	return max(maxRunnable*runtime.GOMAXPROCS(0)-int(sample[0].Value.Uint64()), 0)
}
