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
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// maxStreamRenewals bounds the concurrent renewals of one stream.
const maxStreamRenewals = 256

const (
	// fewRenewals is the number of concurrent renewals on a member above which per-account limits
	// apply.
	fewRenewals = 512
	// maxAccountRenewals limits each account's concurrent renewals. It counts only renewals that
	// start while the member is already running more than fewRenewals.
	maxAccountRenewals = 1024
)

// beginQuery waits until the caller may query the leader about a lease. This keeps a flood of
// queries from one account from delaying the renewals of other accounts. On success, the caller
// must pass the returned function to endQuery.
func (l *leaseServer) beginQuery(ctx context.Context) (leave func(), err error) {
	if l.queries.Add(1) <= fewRenewals || l.limits.exempt(ctx) {
		return nil, nil
	}
	if leave, err = l.queryTurns.Enter(ctx, l.limits.account(ctx)); err != nil {
		l.queries.Add(-1)
	}
	return leave, err
}

func (l *leaseServer) endQuery(leave func()) {
	l.queries.Add(-1)
	if leave != nil {
		leave()
	}
}

// manyKeyBytes is the total size of a lease's keys above which checking their permissions counts as
// expensive. Each account may run only one such check at a time; see checkKeys.
const manyKeyBytes = 4 << 10

// mayRenew checks that the caller may write every key of a lease.
func (l *leaseServer) mayRenew(ctx context.Context, view *machine.View, id int64) error {
	p, err := permit(ctx, view)
	if err != nil {
		return err
	}
	if !p.Access().IsAgent() {
		return l.checkKeys(ctx, view, p, id)
	}
	facts := l.facts.get(view, id)
	if facts.renewer == p.Access() {
		return nil
	}
	if err = l.checkKeys(ctx, view, p, id); err == nil {
		facts.renewer = p.Access()
		l.facts.put(view, id, facts)
	}
	return err
}

// checkKeys does the work of mayRenew. For each account, only one lease with many keys is checked at
// a time, so that no account can occupy all processors.
func (l *leaseServer) checkKeys(ctx context.Context, view *machine.View, p machine.Permit, id int64) error {
	if view.Leases.KeysExceed(id, manyKeyBytes) {
		leave, err := l.checkTurns.Enter(ctx, l.limits.account(ctx))
		if err != nil {
			return err
		}
		defer leave()
	}
	return p.WriteLease(id)
}

// renew renews a lease, waiting first if the caller has too many renewals in progress.
func (l *leaseServer) renew(ctx context.Context, id int64) (ttl int64, err error) {
	leave, err := l.beginQuery(ctx)
	if err != nil {
		return 0, err
	}
	defer l.endQuery(leave)
	return l.node.RenewLease(ctx, id)
}

// slowRenewal is the latency above which a stream renews different leases concurrently.
const slowRenewal = 500 * time.Microsecond

// renewals serves one keep-alive stream. A client renews all its leases on one stream, and each
// renewal takes a round trip between members. If round trips take milliseconds, renewing a thousand
// leases one by one would let some of them expire. Slow renewals therefore run concurrently.
// Responses are sent in request order, as in etcd.
type renewals struct {
	*leaseServer
	stream    grpc.ServerStream
	transport statusWriter  // may be nil
	slow      atomic.Bool   // the last renewal took longer than slowRenewal
	inFlight  chan struct{} // semaphore for concurrent renewals
	ended     chan error
	audited   bool     // the client asked for audits, which end when it names a second lease
	named     []string // the keys that it named for the audit

	mu   sync.Mutex // guards the fields below
	turn uint64     // sequence number of the next response
	// waiting holds a channel for each response that waits to be sent, by sequence number. The
	// channel is closed when that response is the next to send.
	waiting map[uint64]chan struct{}
}

// keepAlive serves the stream until either side ends it. If the transport can interrupt RecvMsg,
// keepAlive receives in the calling goroutine. That saves starting a goroutine for the many streams
// that carry only one message.
func (l *leaseServer) keepAlive(ss grpc.ServerStream) error {
	ctx := ss.Context()
	r := &renewals{leaseServer: l, stream: ss, transport: statusWriterOf(ctx), ended: make(chan error, 1)}
	r.named, r.audited = auditedKeys(ctx)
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
	several := false // the stream renews more than one lease
	for n := uint64(0); ; n++ {
		last := req.id
		if err := r.stream.RecvMsg(&req); err != nil {
			if errors.Is(err, io.EOF) {
				return r.waitForTurn(ctx, n)
			}
			return err
		}
		several = several || n > 0 && req.id != last
		if !several || !r.slow.Load() || !tab.Take(waitingCost) {
			if err := r.serveRenewal(ctx, n, req.id, r.audited && !several); err != nil {
				return err
			}
			continue
		}
		if r.inFlight == nil {
			r.inFlight = make(chan struct{}, maxStreamRenewals)
		}
		if !chanutil.Acquire(ctx, r.inFlight) {
			return ctx.Err()
		}
		go func(id int64) {
			defer func() { <-r.inFlight }()
			defer tab.Release(waitingCost)
			if err := r.serveRenewal(ctx, n, id, false); err != nil {
				r.end(err)
			}
		}(req.id)
	}
}

// end ends the stream with err, which is nil on success. Only the first call has an effect.
func (r *renewals) end(err error) {
	select {
	case r.ended <- err:
		if r.transport != nil && r.stream.Context().Err() == nil {
			_ = r.transport.WriteStatus(status.Convert(err))
		}
	default:
	}
}

// serveRenewal renews one lease and responds. An expired or unknown lease gets TTL 0 and no error.
func (r *renewals) serveRenewal(ctx context.Context, number uint64, id int64, audited bool) error {
	if audited {
		r.gatherer.wait(0) // registrars renew seconds early
	}
	// Read the header's revision before the renewal, so that a client never sees a lease alive at a
	// revision after its expiry.
	view, term := r.node.View(), r.node.Term()
	rev := view.KV.Rev()
	var ttl int64
	var err error
	if view.Auth.Enabled {
		err = r.mayRenew(ctx, view, id)
	}
	if err == nil {
		began := time.Now()
		if ttl, err = r.renew(ctx, id); isLeaseNotFound(err) {
			ttl, err = 0, nil
		}
		if slow := time.Since(began) > slowRenewal; slow != r.slow.Load() {
			r.slow.Store(slow)
		}
	}
	if waitErr := r.waitForTurn(ctx, number); waitErr != nil {
		return waitErr
	}
	if err != nil {
		return toStatus(err)
	}
	e := new(encoded)
	b := r.id.appendHeader(e.inline[:0], rev, term)
	b = pbwire.AppendInt(b, 2, id)
	b = pbwire.AppendInt(b, 3, ttl)
	if audited && ttl > 0 {
		if a, ok := r.audit(ctx, r.node.View(), id, r.named); ok {
			b = a.Append(b)
		}
	}
	if err := r.stream.SendMsg(e.setBytes(b)); err != nil {
		return err
	}
	r.advanceTurn()
	return nil
}

// waitForTurn returns once the responses to all requests with a lower sequence number have been
// sent.
func (r *renewals) waitForTurn(ctx context.Context, number uint64) error {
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

func (r *renewals) advanceTurn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.turn++
	if next, ok := r.waiting[r.turn]; ok {
		delete(r.waiting, r.turn)
		close(next)
	}
}
