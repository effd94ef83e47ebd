package v3rpc

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/pbwire"
)

// renewalsAtOnce bounds how many renewals of one stream are under way.
const renewalsAtOnce = 256

const (
	// fewRenewals is how many renewals a member has under way before it tells accounts apart.
	fewRenewals = 512
	// renewalsOfAccount is how many more each account may have.
	renewalsOfAccount = 1024
)

// askTurn waits until the caller may ask the leader about a lease, so that no renewal waits behind
// another account's flood. Unless it fails, the caller passes leave to endAsk.
func (l *leaseServer) askTurn(ctx context.Context) (leave func(), err error) {
	if l.asked.Add(1) <= fewRenewals || l.limits.exempt(ctx) {
		return nil, nil
	}
	if leave, err = l.asking.Enter(ctx, l.limits.account(ctx)); err != nil {
		l.asked.Add(-1)
	}
	return leave, err
}

func (l *leaseServer) endAsk(leave func()) {
	if l.asked.Add(-1); leave != nil {
		leave()
	}
}

// manyKeyBytes is the size of a lease's keys from which checking them needs a turn.
const manyKeyBytes = 4 << 10

// mayRenew checks the caller's permission to each key of a lease. An account checks one large lease
// at a time, so that it cannot occupy all processors.
func (l *leaseServer) mayRenew(ctx context.Context, view *machine.View, id int64) error {
	p, err := permit(ctx, view)
	if err != nil {
		return err
	}
	if view.Leases.KeysExceed(id, manyKeyBytes) {
		leave, err := l.checking.Enter(ctx, l.limits.account(ctx))
		if err != nil {
			return err
		}
		defer leave()
	}
	return p.WriteLease(id)
}

// renew renews a lease in the caller's turn.
func (l *leaseServer) renew(ctx context.Context, id int64) (ttl int64, err error) {
	leave, err := l.askTurn(ctx)
	if err != nil {
		return 0, err
	}
	defer l.endAsk(leave)
	return l.node.RenewLease(ctx, id)
}

// slowRenewal is how long one may take before that of another lease no longer waits for it.
const slowRenewal = 500 * time.Microsecond

// renewals are those of one keep-alive stream. A client has all its leases on one, and
// each renewal takes a round between the members: one after the other, a thousand
// leases would run out where a round takes some milliseconds. There they are under way together.
// They are answered in the order asked for, as by etcd.
type renewals struct {
	*leaseServer
	stream    grpc.ServerStream
	transport breaker       // may be nil
	slow      atomic.Bool   // the last one was
	room      chan struct{} // holds one for each that the next didn't wait for
	ended     chan error

	mu      sync.Mutex               // guards the fields below
	turn    uint64                   // the renewal that is to be answered next
	waiting map[uint64]chan struct{} // closed when it is that one's turn
}

// keepAlive runs the stream until either side ends it. Many streams live for one message, so it receives without another goroutine
// if the server can interrupt that.
func (l *leaseServer) keepAlive(ss grpc.ServerStream) error {
	ctx := ss.Context()
	r := &renewals{leaseServer: l, stream: ss, transport: breakerOf(ctx), ended: make(chan error, 1)}
	if r.transport != nil {
		err := r.receive(ctx)
		if len(r.ended) > 0 {
			return <-r.ended
		}
		return cmp.Or(ctx.Err(), err)
	}
	go func() { r.end(r.receive(ctx)) }()
	select {
	case err := <-r.ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *renewals) receive(ctx context.Context) error {
	var req keepAliveRequest
	tab := tabOf(ctx)
	several := false // leases: who has one asks for it again when that is answered
	for n := uint64(0); ; n++ {
		last := req.id
		if err := r.stream.RecvMsg(&req); err != nil {
			if errors.Is(err, io.EOF) {
				return r.await(ctx, n)
			}
			return err
		}
		several = several || n > 0 && req.id != last
		if !several || !r.slow.Load() || !tab.Take(waitingCost) {
			if err := r.answer(ctx, n, req.id); err != nil {
				return err
			}
			continue
		}
		if r.room == nil {
			r.room = make(chan struct{}, renewalsAtOnce)
		}
		select {
		case r.room <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		go func(id int64) {
			defer func() { <-r.room }()
			defer tab.Release(waitingCost)
			if err := r.answer(ctx, n, id); err != nil {
				r.end(err)
			}
		}(req.id)
	}
}

// end tells the stream's first error, or that all is answered.
func (r *renewals) end(err error) {
	select {
	case r.ended <- err:
		if r.transport != nil && r.stream.Context().Err() == nil {
			_ = r.transport.WriteStatus(status.Convert(err))
		}
	default:
	}
}

// answer renews one. An expired or unknown lease is answered with TTL 0 and no error.
func (r *renewals) answer(ctx context.Context, number uint64, id int64) error {
	// The header's revision is the one before the renewal: a client must
	// never see a lease alive at a revision that had already ended it.
	view, term := r.node.View(), r.node.Term()
	rev := view.KV.Rev()
	var ttl int64
	var err error
	if view.Auth.Enabled {
		err = r.mayRenew(ctx, view, id)
	}
	if err == nil {
		began := time.Now()
		if ttl, err = r.renew(ctx, id); leaseGone(err) {
			ttl, err = 0, nil
		}
		if slow := time.Since(began) > slowRenewal; slow != r.slow.Load() {
			r.slow.Store(slow)
		}
	}
	if late := r.await(ctx, number); late != nil {
		return late
	}
	if err != nil {
		return toStatus(err)
	}
	e := new(encoded)
	b := r.id.appendHeader(e.inline[:0], rev, term)
	b = pbwire.AppendInt(b, 2, id)
	b = pbwire.AppendInt(b, 3, ttl)
	if err := r.stream.SendMsg(e.one(b)); err != nil {
		return err
	}
	r.answered()
	return nil
}

// await returns once all renewals before that one are answered.
func (r *renewals) await(ctx context.Context, number uint64) error {
	r.mu.Lock()
	if r.turn == number {
		r.mu.Unlock()
		return nil
	}
	if r.waiting == nil {
		r.waiting = map[uint64]chan struct{}{}
	}
	turn := make(chan struct{})
	r.waiting[number] = turn
	r.mu.Unlock()
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *renewals) answered() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.turn++
	if next, ok := r.waiting[r.turn]; ok {
		delete(r.waiting, r.turn)
		close(next)
	}
}
