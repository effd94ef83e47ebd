package fleet

import (
	"context"
	"crypto/tls"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// The SDK's times for a handshake, and for the wait before it also dials the next member.
const dialTimeout, dialStagger = 20 * time.Second, 250 * time.Millisecond

// The SDK's limits for the time between two handshakes.
const minHandshakeGap, maxHandshakeGap = 2 * time.Second, 15 * time.Second

// A wireRing chooses the member for a wire host's calls, as the SDK does.
type wireRing struct {
	host    *wireHost
	conns   []*wireConn // in the host's own order of the members
	current int
	dials   map[int]context.CancelFunc // by place, until the result has been collected
	results chan dialResult
	movedAt time.Time

	// The fields below are shared with the dials and the monitor.
	replacement atomic.Pointer[dialResult] // a member that has answered while the preferred one was silent
	handshakes  chan struct{}              // a semaphore
	failedAt    atomic.Pointer[time.Time]  // nil unless the host has an outage
}

type dialResult struct {
	place int
	conn  *wireConn
	err   error
}

func newWireRing(h *wireHost) *wireRing {
	n := len(h.members)
	return &wireRing{
		host: h, conns: make([]*wireConn, n), dials: map[int]context.CancelFunc{},
		results: make(chan dialResult, n), handshakes: make(chan struct{}, 1),
	}
}

// address returns the member at a place in the ring. The hosts of one member have different orders.
func (r *wireRing) address(place int) string {
	host, n := r.host.spec.Host, len(r.conns)
	step := 1 + host/n%(n-1)
	return r.host.members[(host+place*step)%n]
}

func (r *wireRing) hasMoved() bool { return r.current != 0 }

func (r *wireRing) close() {
	for r.cancelDials(); len(r.dials) > 0; {
		r.collect(<-r.results)
	}
	for _, c := range r.conns {
		c.close()
	}
}

// demote prefers the next member, if c belongs to the preferred one.
func (r *wireRing) demote(c *wireConn) {
	if r.conns[r.current] == c {
		r.current, r.movedAt = (r.current+1)%len(r.conns), time.Now()
		r.failedAt.CompareAndSwap(nil, new(time.Now()))
	}
}

// noteAnswer ends the outage, and closes the other connections if the host has stayed with one member.
func (r *wireRing) noteAnswer() {
	r.failedAt.Store(nil)
	r.cancelDials()
	for place, c := range r.conns {
		if place != r.current && time.Since(r.movedAt) >= tidyAfter {
			c.close()
		}
	}
}

// pick returns a connection, after the call with which an agent checks a new one.
func (r *wireRing) pick(ctx context.Context) (c *wireConn, err error) {
	for len(r.results) > 0 {
		r.collect(<-r.results)
	}
	if found := r.replacement.Swap(nil); found != nil {
		r.conns[found.place].close()
		r.conns[found.place], r.current = found.conn, found.place
	}
	if !r.conns[r.current].isOpen() {
		if err := r.connect(ctx); err != nil {
			return nil, err
		}
	}
	if c = r.conns[r.current]; !c.checked {
		err = c.call(ctx, pb.Maintenance_Status_FullMethodName, nil, new(pb.StatusRequest), new(pb.StatusResponse))
		c.checked = err == nil
	}
	return c, err
}

var dialTurn sync.Mutex

// awaitDialTurn keeps a generator's dials from delaying its other hosts, which would have processors
// of their own.
func awaitDialTurn() {
	dialTurn.Lock()
	defer dialTurn.Unlock()
	runtime.Gosched()
}

// connect dials one member after another, and prefers the first that has a connection. If that is an
// old connection, the dials go on. A host of a slow member thus connects to each other member once,
// instead of abandoning two handshakes after every timeout.
func (r *wireRing) connect(ctx context.Context) (err error) {
	for tried := 0; tried < len(r.conns) || len(r.dials) > 0; {
		var stagger <-chan time.Time
		place := (r.current + tried) % len(r.conns)
		if tried < len(r.conns) {
			if r.conns[place].isOpen() {
				r.current = place
				return nil
			}
			r.beginDial(ctx, place)
			tried, stagger = tried+1, time.After(dialStagger)
		}
		select {
		case got := <-r.results:
			r.collect(got)
			if got.err == nil {
				r.current = got.place
				r.cancelDials()
				return nil
			}
			err = errors.Join(err, got.err)
		case <-stagger:
		}
	}
	return err
}

// beginDial dials the member at a place, unless that is under way.
func (r *wireRing) beginDial(ctx context.Context, place int) {
	if r.dials[place] != nil {
		return
	}
	awaitDialTurn()
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	r.dials[place] = cancel
	go func() {
		defer cancel()
		c, err := r.dial(ctx, r.address(place))
		r.results <- dialResult{place, c, err}
	}()
}

func (r *wireRing) collect(got dialResult) {
	delete(r.dials, got.place)
	if r.conns[got.place].isOpen() { // the monitor was faster
		got.conn.close()
		return
	}
	r.conns[got.place] = got.conn
}

func (r *wireRing) cancelDials() {
	for _, cancel := range r.dials {
		cancel()
	}
}

func (r *wireRing) dial(ctx context.Context, member string) (*wireConn, error) {
	conn, err := r.host.dial(ctx, member)
	if err != nil {
		return nil, err
	}
	if !chanutil.Acquire(ctx, r.handshakes) {
		return nil, errors.Join(ctx.Err(), conn.Close())
	}

	gap := minHandshakeGap
	if at := r.failedAt.Load(); at != nil {
		gap = min(max(time.Since(*at), gap), maxHandshakeGap)
	}
	release := sync.OnceFunc(func() { <-r.handshakes })
	timer := time.AfterFunc(gap, release)
	c, err := newWireConn(ctx, tls.Client(conn, r.host.tls))
	if err != nil {
		release()
	} else {
		timer.Reset(minHandshakeGap)
	}
	return c, err
}
