package v3rpc

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/reqstats"
)

// guard is what every call passes on its way in and out: the access table,
// the rules for learners and for clients that insist on a leader, and the
// counters. There is one way in for the generated services (the interceptors)
// and one for the hot ones (hot), which costs no allocation.
type guard struct {
	node    Node
	door    *access.Door
	carrier carrier
	methods map[string]*method
	metrics *metrics
	log     *slog.Logger
	warn    time.Duration
	streams streamSet
	entry   *admission
	logged  logBudget
	traces  *traces // nil: none are made
	meter   reqstats.Meter
	watches sync.Map // the clients' open *watch.Stream, each with its context
}

// method finds the table's row; a method without one is refused.
func (g *guard) method(full string) (*method, error) {
	if m := g.methods[full]; m != nil && m.Access != access.Closed {
		return m, nil
	}
	return nil, status.Errorf(codes.PermissionDenied, "muster: %s is not in the access table, so nobody may call it", full)
}

// countedFor is the method with the counters for whoever calls.
func (g *guard) countedFor(ctx context.Context, m *method) *method {
	if g.carrier.ownDoing(ctx) {
		return m.own
	}
	return m
}

// admit decides whether the call may go on; the context it returns says for whom.
func (g *guard) admit(ctx context.Context, m *method) (_ context.Context, requireLeader bool, err error) {
	if err = g.checkHistory(ctx, m); err != nil {
		return ctx, false, err
	}
	if requireLeader, err = g.usable(ctx, m); err == nil {
		ctx, err = g.enter(ctx, m)
	}
	if m.Access == access.Mounted {
		ctx = metadata.AppendToOutgoingContext(ctx, g.carrier.via, g.carrier.writer(ctx))
	}
	return ctx, requireLeader, err
}

// usable tells whether this member can answer such a call just now.
func (g *guard) usable(ctx context.Context, m *method) (requireLeader bool, err error) {
	if !m.Learner && g.node.IsLearner() {
		return false, rpctypes.ErrGRPCNotSupportedForLearner
	}
	if m.own == nil {
		return g.led(ctx, m)
	}
	version := versionUnknown
	if v := headerOf(ctx).apiVersion; len(v) > 0 {
		version = v[0]
		if !utf8.ValidString(version) {
			return false, rpctypes.ErrGRPCInvalidClientAPIVersion
		}
	}
	if c := g.metrics.clients.get(version); m.Shape == access.Unary {
		c.unary.Inc()
	} else {
		c.stream.Inc()
	}
	return g.led(ctx, m)
}

// led refuses who insists on a leader while there is none.
func (g *guard) led(ctx context.Context, m *method) (requireLeader bool, err error) {
	if v := headerOf(ctx).requireLeader; len(v) > 0 && v[0] == rpctypes.MetadataHasLeader {
		requireLeader = true
		if g.node.Leader() == 0 {
			return true, rpctypes.ErrGRPCNoLeader
		}
	}
	if m.alone {
		if err := g.node.CatchUp(ctx); err != nil {
			return requireLeader, toStatus(err)
		}
	}
	return requireLeader, nil
}

// answeredAlone tells which methods a member may answer from its own state without asking
// anybody: one that was away catches up first. Those that say how it is itself don't wait.
func answeredAlone(full string) bool {
	switch full {
	case pb.KV_Range_FullMethodName, pb.KV_RangeStream_FullMethodName, pb.KV_Txn_FullMethodName, pb.Watch_Watch_FullMethodName,
		pb.Lease_LeaseLeases_FullMethodName, pb.Maintenance_Hash_FullMethodName, pb.Maintenance_HashKV_FullMethodName:
		return true
	}
	return false
}

// hotHandler decodes its own request.
type hotHandler func(ctx context.Context, decode func(any) error) (any, error)

// hot makes a grpc handler of one. It goes
// around grpc's interceptor machinery, which allocates two objects a call, but
// not around the guard.
func (g *guard) hot(full string, serve hotHandler) (grpc.MethodHandler, error) {
	m, err := g.method(full)
	if err != nil {
		return nil, err
	}
	if g.traces != nil {
		serve = g.traces.hot(full, serve)
	}
	return func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		g.entry.begin(full)
		start := time.Now()
		m := g.countedFor(ctx, m)
		m.started.Inc()
		m.received.Inc()
		ctx, _, err := g.admit(ctx, m)
		var reply any
		if g.metered(m) {
			reply, err = g.serveMetered(ctx, err, serve, decode)
		} else if err == nil {
			reply, err = serve(ctx, decode)
		}
		g.finish(ctx, m, start, err)
		if err != nil {
			return nil, err
		}
		return reply, nil
	}, nil
}

func (g *guard) finish(ctx context.Context, m *method, start time.Time, err error) {
	took := time.Since(start)
	if err == nil {
		m.sent.Inc()
	}
	m.done(err, took)
	if took > g.warn && g.warn > 0 {
		g.metrics.slow.Inc()
		if g.logged.spend(start.Add(took)) {
			g.logSlow(ctx, m, start, took, err)
		}
	}
}

// logBudget bounds how much is logged of what may happen to every request at
// once: when all are slow, writing that down must not make them slower. The
// counter has them all.
type logBudget struct{ second, spent atomic.Int64 }

const slowLogged = 20 // a second

func (b *logBudget) spend(now time.Time) bool {
	if s := now.Unix(); b.second.Swap(s) != s {
		b.spent.Store(0)
	}
	return b.spent.Add(1) <= slowLogged
}

// logSlow writes etcd's "request stats" line, without the request's content:
// that may be secret, and here it is no longer at hand.
func (g *guard) logSlow(ctx context.Context, m *method, start time.Time, took time.Duration, err error) {
	g.log.Warn("request stats", "start time", start, "time spent", took,
		"remote", g.carrier.remote(ctx), "response type", m.full, "code", status.Code(err).String())
}

func (g *guard) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	m, err := g.method(info.FullMethod)
	if err != nil {
		return nil, err
	}
	m = g.countedFor(ctx, m)
	start := time.Now()
	m.started.Inc()
	m.received.Inc()
	var reply any
	ctx, _, err = g.admit(ctx, m)
	if err == nil {
		reply, err = handler(ctx, req)
	}
	if g.metered(m) {
		key, c := requestCost(req)
		c.BytesOut = messageSize(reply)
		g.count(ctx, key, c)
	}
	g.finish(ctx, m, start, err)
	return reply, err
}

func (g *guard) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	m, err := g.method(info.FullMethod)
	if err != nil {
		return err
	}
	m = g.countedFor(ss.Context(), m)
	start := time.Now()
	m.started.Inc()
	err = g.serveStream(srv, ss, m, handler)
	m.done(err, time.Since(start))
	return err
}

func (g *guard) serveStream(srv any, ss grpc.ServerStream, m *method, handler grpc.StreamHandler) error {
	ctx, requireLeader, err := g.admit(ss.Context(), m)
	if err != nil {
		return err
	}
	who := &standing{recognise: func() (access.Caller, error) {
		ctx, err := g.enterFor(ss.Context(), cmp.Or(m.Access.Request(), m.Access))
		return access.From(ctx), err
	}}
	if m.own == nil {
		ctx = context.WithValue(ctx, ownKey{}, true)
	}
	ctx, cancel := context.WithCancelCause(context.WithValue(ctx, standingKey{}, who))
	defer cancel(nil)
	open := openStream{cancel: cancel, requireLeader: requireLeader}
	if m.full == pb.Lease_LeaseKeepAlive_FullMethodName {
		open.transport = breakerOf(ss.Context())
	}
	remove, err := g.streams.add(open)
	if err != nil {
		return err
	}
	defer remove()
	return handler(srv, &guardedStream{ServerStream: ss, ctx: reasonContext{ctx}, method: m, guard: g, who: who})
}

// ownKey marks the context of a stream that the program has with itself.
type ownKey struct{}

// guardedStream counts messages and carries a context that also ends when the
// server stops, or when a client that insists on a leader has been without one
// for too long. RecvMsg knows nothing of that context: a handler that waits in
// it must watch Context beside it, or be interrupted by a breaker.
type guardedStream struct {
	grpc.ServerStream
	ctx    context.Context
	method *method
	guard  *guard
	who    *standing
	key    []byte // of the only request, if the stream is metered and has just one
}

func (s *guardedStream) Context() context.Context { return s.ctx }

// SendMsg tells nothing to a caller who is no longer who he was. Where each request is
// checked by itself, its handler sees to that.
func (s *guardedStream) SendMsg(m any) error {
	if a := s.method.Access; a != access.Requests && a != access.Public {
		if state := s.guard.node.View().Auth; state.Enabled {
			if _, err := s.who.now(state); err != nil {
				return err
			}
		}
	}
	if s.guard.metered(s.method) {
		if size := messageSize(m); size > 0 {
			s.guard.count(s.ctx, s.key, reqstats.Counts{BytesOut: size})
		}
	}
	err := s.ServerStream.SendMsg(m)
	if err == nil {
		s.method.sent.Inc()
	}
	return err
}

func (s *guardedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		s.method.received.Inc()
		if s.guard.metered(s.method) {
			key, c := requestCost(m)
			s.guard.count(s.ctx, key, c)
			if s.method.Shape == access.ServerStream {
				s.key = bytes.Clone(key)
			}
		}
	}
	return err
}

// reasonContext answers Err with the reason it was cancelled for, so that a
// handler that returns ctx.Err() tells the client "no leader" and not
// "cancelled", which a client takes for its own doing.
type reasonContext struct{ context.Context }

func (c reasonContext) Err() error {
	if c.Context.Err() == nil {
		return nil
	}
	return context.Cause(c.Context)
}

// leaderPatience is how many election time-outs in a row may pass without a
// leader before such streams end: reconnecting them all costs far more than
// the requests refused meanwhile.
const leaderPatience = 3

// watchLeader ends the streams of clients that insist on a leader once there
// has been none for leaderPatience election time-outs. It runs until ctx ends.
func (g *guard) watchLeader(ctx context.Context, every time.Duration) {
	t := time.NewTicker(every)
	defer t.Stop()
	for missing := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		g.entry.settle()
		if g.node.Leader() != 0 {
			missing = 0
			continue
		}
		if missing++; missing >= leaderPatience {
			g.streams.endLeaderless(rpctypes.ErrGRPCNoLeader)
		}
	}
}
