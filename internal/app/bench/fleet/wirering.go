package main

import (
	"context"
	"crypto/tls"
	"errors"
	"runtime"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The SDK's times for a handshake, and for the wait before it also dials the next member.
const dialTimeout, dialStagger = 20 * time.Second, 250 * time.Millisecond

// A wireRing chooses the member for a wire host's calls, as the SDK does.
type wireRing struct {
	host    *wireHost
	conns   []*wireConn // in the host's own order of the members
	current int
}

func newWireRing(h *wireHost) *wireRing {
	return &wireRing{host: h, conns: make([]*wireConn, len(h.members))}
}

// address returns the member at a place in the ring. The hosts of one member have different orders.
func (r *wireRing) address(place int) string {
	host, n := r.host.spec.Host, len(r.conns)
	step := 1 + host/n%(n-1)
	return r.host.members[(host+place*step)%n]
}

func (r *wireRing) hasMoved() bool { return r.current != 0 }

func (r *wireRing) close() {
	for _, c := range r.conns {
		c.close()
	}
}

// demote prefers the next member, if c belongs to the preferred one.
func (r *wireRing) demote(c *wireConn) {
	if r.conns[r.current] == c {
		r.current = (r.current + 1) % len(r.conns)
	}
}

// pick returns a connection, after the calls with which an agent checks a new one.
func (r *wireRing) pick(ctx context.Context) (c *wireConn, err error) {
	if !r.conns[r.current].isOpen() {
		if err := r.connect(ctx); err != nil {
			return nil, err
		}
	}
	if c = r.conns[r.current]; !c.checked {
		if err = c.call(ctx, pb.Maintenance_Status_FullMethodName, nil, new(pb.StatusRequest), new(pb.StatusResponse)); err == nil {
			err = c.call(ctx, pb.Cluster_MemberList_FullMethodName, nil, new(pb.MemberListRequest), new(pb.MemberListResponse))
		}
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

// connect dials one member after another, and prefers the first that has a connection.
func (r *wireRing) connect(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	type result struct {
		place int
		conn  *wireConn
		err   error
	}
	results := make(chan result)
	for dialed, failed := 0, 0; failed < len(r.conns); {
		var stagger <-chan time.Time
		if place := (r.current + dialed) % len(r.conns); dialed < len(r.conns) {
			if r.conns[place].isOpen() {
				r.current = place
				return nil
			}
			awaitDialTurn()
			dialed, stagger = dialed+1, time.After(dialStagger)
			go func() {
				c, err := r.dial(ctx, r.address(place))
				select {
				case results <- result{place, c, err}:
				case <-ctx.Done():
					c.close()
				}
			}()
		}
		select {
		case got := <-results:
			if got.err == nil {
				r.current, r.conns[got.place] = got.place, got.conn
				return nil
			}
			failed, err = failed+1, errors.Join(err, got.err)
		case <-stagger:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

func (r *wireRing) dial(ctx context.Context, member string) (*wireConn, error) {
	conn, err := r.host.dial(ctx, member)
	if err != nil {
		return nil, err
	}
	return newWireConn(ctx, tls.Client(conn, r.host.tls))
}
