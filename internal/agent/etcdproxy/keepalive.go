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
)

const (
	// renewalsAtOnce bounds the unanswered renewals of one client stream, and laneDepth those of one lane.
	renewalsAtOnce = 256
	laneDepth      = 1024
	// lanesAtOnce bounds the lanes that are being opened for a single renewal.
	lanesAtOnce = 128
	// renewalTimeout is how long a member may take before another is tried. The second try waits longer, for an overloaded cluster.
	renewalTimeout = 1500 * time.Millisecond
)

// renewalHub holds the shared keep-alive stream of each identity.
type renewalHub struct {
	open atomic.Int64 // lanes

	mu     sync.Mutex // guards groups and their fields
	groups map[groupKey]*renewalGroup
}

// groupKey is equal for clients that may share a lane.
type groupKey struct {
	identity identity
	history  context.Context // see Proxy.history
}

type renewalGroup struct {
	clients int
	lane    *lane // nil or ended: the next client that opens a lane shares it
}

// lane is a keep-alive stream to a member. The member answers in order, and ends the stream at the first renewal that it refuses.
type lane struct {
	queue chan *renewal
	ctx   context.Context
	end   context.CancelCauseFunc
}

type renewal struct {
	lease int64
	lane  *lane
	reply chan raw
}

func (p *Proxy) openLane(c caller) *lane {
	l := &lane{queue: make(chan *renewal, laneDepth)}
	l.ctx, l.end = context.WithCancelCause(c.shared(p.ctx))
	p.renewals.open.Add(1)
	p.wg.Go(func() {
		defer p.renewals.open.Add(-1)
		up, err := p.cluster.NewStream(l.ctx, bothWays, pb.Lease_LeaseKeepAlive_FullMethodName, withCodec)
		if err == nil {
			sent := make(chan *renewal, laneDepth)
			p.wg.Go(func() { l.send(up, sent) })
			err = l.receive(up, sent)
		}
		l.end(broken(err))
	})
	return l
}

func (l *lane) send(up grpc.ClientStream, sent chan<- *renewal) {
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

func (l *lane) receive(up grpc.ClientStream, sent <-chan *renewal) error {
	for {
		var reply raw
		if err := up.RecvMsg(&reply); err != nil {
			return err
		}
		select {
		case r := <-sent:
			r.reply <- reply
		default:
			return errSilent // an answer without a question: the order can't be trusted
		}
	}
}

func (l *lane) submit(ctx context.Context, lease int64) *renewal {
	r := &renewal{lease: lease, lane: l, reply: make(chan raw, 1)}
	select {
	case l.queue <- r:
	case <-l.ctx.Done():
	case <-ctx.Done():
	}
	return r
}

// await returns the member's answer. It ends a lane that stays silent.
func (r *renewal) await(ctx context.Context, timeout time.Duration) (raw, error) {
	select {
	case reply := <-r.reply:
		return reply, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(timeout):
		r.lane.end(context.DeadlineExceeded) // this cause makes the relay prefer another member
		return nil, errSilent
	case <-r.lane.ctx.Done():
		if err := context.Cause(r.lane.ctx); !errors.Is(err, context.Canceled) { //nolint:contextcheck // it only reads the cause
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
	// accepted: a member has accepted this client's own token, so the client may use the group's lane.
	accepted bool
}

func (p *Proxy) serveKeepAlive(ctx context.Context, s grpc.ServerStream, c caller) error {
	ctx, cancel := p.streamContext(ctx)
	defer cancel(nil)
	history := p.history()
	defer context.AfterFunc(history, func() { cancel(errOtherCluster) })() //nolint:contextcheck // it only ends ctx
	group, leave := p.renewals.join(groupKey{p.logins.identify(c), history})
	defer leave()
	r := &renewer{Proxy: p, caller: c, group: group, accepted: c.token == ""}
	requests := receive(ctx, s, renewalsAtOnce, (*pb.LeaseKeepAliveRequest).GetID, cancel)
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case first, ok := <-requests:
			if !ok {
				return nil
			}
			leases := []int64{first}
			for range min(len(requests), p.renewals.share(group)) {
				leases = append(leases, <-requests)
			}
			if err := r.renew(ctx, s, leases); err != nil {
				return err
			}
		}
	}
}

// receive reads a client's requests until the handler returns, and queues what keep returns for
// each. It closes the channel if the client has no more to send.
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

// renew answers renewals in order. A failure of the shared lane may be another client's fault, so it never reaches this client: the
// renewal is repeated alone.
func (r *renewer) renew(ctx context.Context, s grpc.ServerStream, leases []int64) error {
	for len(leases) > 0 {
		replies := r.together(ctx, leases)
		if len(replies) == 0 {
			reply, err := r.alone(ctx, leases[0])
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

// together renews on the shared lane, and returns the answers up to the first failure.
func (r *renewer) together(ctx context.Context, leases []int64) (replies []raw) {
	r.renewals.mu.Lock()
	l := r.group.lane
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

// alone renews on a new lane with the client's own token, and then offers that lane to the group.
func (r *renewer) alone(ctx context.Context, lease int64) (reply raw, err error) {
	account := r.caller.call.account() //nolint:contextcheck // the stream's context names the client
	if r.opening.Enter(ctx, account) != nil {
		return nil, context.Cause(ctx)
	}
	defer r.opening.Leave(account)
	timeout := renewalTimeout
	err = r.caller.retry(ctx, unavailable, func() error {
		l := r.openLane(r.caller)
		if reply, err = l.submit(ctx, lease).await(ctx, timeout); err != nil || !r.renewals.adopt(r.group, l) {
			l.end(err)
		}
		timeout = 4 * renewalTimeout
		return err
	})
	if err != nil && r.accepted && r.caller.token != "" && badToken(err.Error()) {
		return nil, errLogInAgain
	}
	r.accepted = err == nil
	return reply, err
}

// share returns how many further renewals a client may submit with its first. The lanes of a group
// with many clients would otherwise have far more waiting than they can hold.
func (h *renewalHub) share(g *renewalGroup) int {
	const atLeast = 7
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(atLeast, 4*laneDepth/g.clients)
}

func (h *renewalHub) adopt(g *renewalGroup, l *lane) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if g.lane == nil || g.lane.ctx.Err() != nil {
		g.lane = l
	}
	return g.lane == l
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
			if g.lane != nil {
				g.lane.end(nil)
			}
		}
	}
}
