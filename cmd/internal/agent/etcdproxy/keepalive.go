package etcdproxy

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
)

const (
	// maxPendingRenewals bounds the unanswered renewals of one client stream. upstreamDepth bounds
	// the unanswered renewals of one stream to a member.
	maxPendingRenewals = 256
	upstreamDepth      = 1024
	// maxOpeningUpstreams bounds how many streams to members are being opened at once. Each is
	// opened to send one client's renewal.
	maxOpeningUpstreams = 128
	// renewalTimeout is how long a member may take to answer a renewal before another member is
	// tried. Retries wait longer, in case the cluster is overloaded.
	renewalTimeout = 1500 * time.Millisecond
)

// renewalHub holds the shared keep-alive stream of each identity.
type renewalHub struct {
	open atomic.Int64 // number of open keep-alive streams to members

	mu     sync.Mutex // guards groups and their fields
	groups map[groupKey]*renewalGroup
}

// groupKey identifies a group of clients that may share one keep-alive stream to a member.
type groupKey struct {
	identity authcache.Identity
	history  context.Context // identifies the cluster; differs after a restore or replacement
}

type renewalGroup struct {
	clients int
	// upstream is the group's shared stream to a member. If it is nil or has ended, the next stream
	// that a client opens replaces it.
	upstream *upstream
}

// upstream is a keep-alive stream to a member. The member replies in order, and ends the stream at
// the first renewal that it rejects.
type upstream struct {
	queue chan *renewal
	ctx   context.Context
	end   context.CancelCauseFunc
}

type renewal struct {
	lease    int64
	upstream *upstream
	reply    chan raw
}

func (p *Proxy) openUpstream(c caller) *upstream {
	l := &upstream{queue: make(chan *renewal, upstreamDepth)}
	l.ctx, l.end = context.WithCancelCause(c.outgoingShared(p.ctx))
	p.renewals.open.Add(1)
	p.wg.Go(func() {
		defer p.renewals.open.Add(-1)
		up, err := p.cluster.NewStream(l.ctx, bidiStream, pb.Lease_LeaseKeepAlive_FullMethodName, withCodec)
		if err == nil {
			sent := make(chan *renewal, upstreamDepth)
			p.wg.Go(func() { l.send(up, sent) })
			err = l.receive(up, sent)
		}
		l.end(sharedStreamError(err))
	})
	return l
}

func (l *upstream) send(up grpc.ClientStream, sent chan<- *renewal) {
	for {
		select {
		case r := <-l.queue:
			select {
			case sent <- r:
				_ = up.SendMsg(&pb.LeaseKeepAliveRequest{ID: r.lease}) // RecvMsg reports a failure
			case <-l.ctx.Done():
			}
		case <-l.ctx.Done():
			return
		}
	}
}

func (l *upstream) receive(up grpc.ClientStream, sent <-chan *renewal) error {
	for {
		var reply raw
		if err := up.RecvMsg(&reply); err != nil {
			return err
		}
		select {
		case r := <-sent:
			r.reply <- reply
		default:
			return errNoResponse // a reply without a request: later replies could be mismatched
		}
	}
}

func (l *upstream) submit(ctx context.Context, lease int64) *renewal {
	r := &renewal{lease: lease, upstream: l, reply: make(chan raw, 1)}
	select {
	case l.queue <- r:
	case <-l.ctx.Done():
	case <-ctx.Done():
	}
	return r
}

// await returns the member's reply. If the reply takes longer than timeout, it closes the stream to
// the member.
func (r *renewal) await(ctx context.Context, timeout time.Duration) (raw, error) {
	select {
	case reply := <-r.reply:
		return reply, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(timeout):
		// Ending the stream with this error makes the next stream prefer another member.
		r.upstream.end(context.DeadlineExceeded)
		return nil, errNoResponse
	case <-r.upstream.ctx.Done():
		if err := context.Cause(r.upstream.ctx); !errors.Is(err, context.Canceled) { //nolint:contextcheck // it only reads the cause
			return nil, err
		}
		return nil, errStopping
	}
}

// renewer serves one client's keep-alive stream.
type renewer struct {
	*Proxy
	caller caller
	group  *renewalGroup
	// accepted is set once a member has accepted this client's own token. Only then may the client
	// use the group's shared stream to a member.
	accepted bool
}

func (p *Proxy) serveKeepAlive(ctx context.Context, s grpc.ServerStream, c caller) error {
	ctx, cancel := p.streamContext(ctx)
	defer cancel(nil)
	history := p.history()
	defer context.AfterFunc(history, func() { cancel(errOtherCluster) })() //nolint:contextcheck // it only ends ctx
	group, leave := p.renewals.join(groupKey{p.cfg.Callers.IdentityOf(c.token), history})
	defer leave()
	r := &renewer{Proxy: p, caller: c, group: group, accepted: c.token == ""}
	requests := receive(ctx, s, maxPendingRenewals, (*pb.LeaseKeepAliveRequest).GetID, cancel)
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case first, ok := <-requests:
			if !ok {
				return nil
			}
			leases := []int64{first}
			for range min(len(requests), p.renewals.batchLimit(group)) {
				leases = append(leases, <-requests)
			}
			if err := r.renew(ctx, s, leases); err != nil {
				return err
			}
		}
	}
}

// receive reads a client's requests in a new goroutine, until ctx ends. It converts each request
// with the callback keep, and sends the result on the returned channel. When the client closes its
// side of the stream, the channel is closed. Any other error is passed to the callback fail.
func receive[Request, T any](ctx context.Context, s grpc.ServerStream, ahead int, keep func(*Request) T, fail func(error)) <-chan T {
	requests := make(chan T, ahead)
	go func() {
		for {
			r := new(Request)
			if err := s.RecvMsg(r); errors.Is(err, io.EOF) {
				close(requests)
				return
			} else if err != nil {
				fail(err)
				return
			}
			select {
			case requests <- keep(r):
			case <-ctx.Done():
				return
			}
		}
	}()
	return requests
}

// renew renews the leases and sends the replies in order. If the shared stream to the member fails,
// another client may have caused the failure. So renew does not report it, and retries on a new
// stream instead.
func (r *renewer) renew(ctx context.Context, s grpc.ServerStream, leases []int64) error {
	for len(leases) > 0 {
		replies := r.renewShared(ctx, leases)
		if len(replies) == 0 {
			reply, err := r.renewAlone(ctx, leases[0])
			if err != nil {
				return err
			}
			replies = []raw{reply}
		}
		for _, reply := range replies {
			if err := s.SendMsg(&reply); err != nil {
				return err
			}
		}
		leases = leases[len(replies):]
	}
	return nil
}

// renewShared renews the leases on the group's shared stream to a member. It returns the replies
// that precede the first failure.
func (r *renewer) renewShared(ctx context.Context, leases []int64) (replies []raw) {
	r.renewals.mu.Lock()
	l := r.group.upstream
	r.renewals.mu.Unlock()
	if !r.accepted || l == nil {
		return nil
	}
	sent := make([]*renewal, len(leases))
	for i, lease := range leases {
		sent[i] = l.submit(ctx, lease)
	}
	for _, one := range sent {
		reply, err := one.await(ctx, renewalTimeout)
		if err != nil {
			break
		}
		replies = append(replies, reply)
	}
	return replies
}

// renewAlone renews a lease on a new stream to a member, using the client's own token. It then lets
// the other clients in the group share that stream.
func (r *renewer) renewAlone(ctx context.Context, lease int64) (reply raw, err error) {
	account := r.caller.call.account() //nolint:contextcheck // the stream's context names the client
	leave, err := r.opening.Enter(ctx, account)
	if err != nil {
		return nil, context.Cause(ctx)
	}
	defer leave()
	timeout := renewalTimeout
	err = r.caller.retry(ctx, isUnavailable, func() error {
		l := r.openUpstream(r.caller)
		if reply, err = l.submit(ctx, lease).await(ctx, timeout); err != nil || !r.renewals.adopt(r.group, l) {
			l.end(err)
		}
		timeout = 4 * renewalTimeout
		return err
	})
	if err != nil && r.accepted && r.caller.token != "" && authcache.IsBadToken(err.Error()) {
		return nil, errLogInAgain
	}
	r.accepted = err == nil
	return reply, err
}

// batchLimit returns how many renewals a client may add to a batch in addition to the first one.
// Without this limit, a group with many clients would queue far more renewals than its stream to
// the member can hold.
func (h *renewalHub) batchLimit(g *renewalGroup) int {
	const atLeast = 7
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(atLeast, 4*upstreamDepth/g.clients)
}

func (h *renewalHub) adopt(g *renewalGroup, l *upstream) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if g.upstream == nil || g.upstream.ctx.Err() != nil {
		g.upstream = l
	}
	return g.upstream == l
}

func (h *renewalHub) join(id groupKey) (g *renewalGroup, leave func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if g = h.groups[id]; g == nil {
		g = new(renewalGroup)
		h.groups[id] = g
	}
	g.clients++
	return g, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if g.clients--; g.clients == 0 {
			delete(h.groups, id)
			if g.upstream != nil {
				g.upstream.end(nil)
			}
		}
	}
}
