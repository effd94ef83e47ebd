package v3rpc

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/reqstats"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// A guard applies what is common to all calls: the access table, the rules for learners and for
// clients that require a leader, and the metrics. Generated services call the guard through gRPC
// interceptors. The KV fast paths call it through guard.hot, which does not allocate.
type guard struct {
	node       Node
	stuck      func() bool // Config.Stuck
	onLongWork func()      // Config.OnLongWork
	authorizer *access.Authorizer
	carrier    carrier
	methods    map[string]*method
	metrics    *metrics
	log        *slog.Logger
	history    *history.Log // may be nil
	warnAfter  time.Duration
	streams    streamSet
	admission  *admission
	logged     *rate.Limiter
	traces     *traces // nil if tracing is disabled
	meter      reqstats.Meter
	watches    sync.Map // maps each open client *watch.Stream to its context
}

// method returns the access table's entry for a method, or an error if it has none.
func (g *guard) method(full string) (*method, error) {
	if m := g.methods[full]; m != nil && m.Access != access.Closed {
		return m, nil
	}
	return nil, status.Errorf(codes.PermissionDenied, "muster: method %s cannot be called, because no access rule is defined for it", full)
}

// countedFor returns the method entry in which a call is counted. Normally that is m. Internal
// calls are counted in a separate entry, whose counters are not exported.
func (g *guard) countedFor(ctx context.Context, m *method) *method {
	if g.carrier.isInternal(ctx) {
		return m.internal
	}
	return m
}

// admit runs all checks on a call, and returns a context that carries the caller.
func (g *guard) admit(ctx context.Context, m *method) (_ context.Context, requireLeader bool, err error) {
	if err = g.checkHistory(ctx, m); err != nil {
		return ctx, false, err
	}
	if requireLeader, err = g.checkServable(ctx, m); err == nil {
		ctx, err = g.authorize(ctx, m)
	}
	if m.Access == access.Mounted {
		ctx = metadata.AppendToOutgoingContext(ctx, g.carrier.via, g.carrier.journalAddress(ctx))
	}
	return ctx, requireLeader, err
}

// checkServable returns an error if this member cannot currently serve the call.
func (g *guard) checkServable(ctx context.Context, m *method) (requireLeader bool, err error) {
	if !m.Learner && g.node.IsLearner() {
		return false, rpctypes.ErrGRPCNotSupportedForLearner
	}
	if m.internal == nil {
		return g.checkLeader(ctx, m)
	}
	version := versionUnknown
	if v := headerOf(ctx).apiVersion; len(v) > 0 {
		version = v[0]
		if !utf8.ValidString(version) {
			return false, rpctypes.ErrGRPCInvalidClientAPIVersion
		}
	}
	c := g.metrics.clients.get(version)
	if m.Shape == access.Unary {
		c.unary.Inc()
	} else {
		c.stream.Inc()
	}
	return g.checkLeader(ctx, m)
}

// followsLeader reports whether the member has a leader and is not stuck. Clients wait for a slow
// member, so one that is stuck must send them away.
func (g *guard) followsLeader() bool { return g.node.Leader() != 0 && (g.stuck == nil || !g.stuck()) }

// checkLeader rejects a call that requires a leader while there is none. For a method that is
// served from local state, it also waits until the member has caught up after starting.
func (g *guard) checkLeader(ctx context.Context, m *method) (requireLeader bool, err error) {
	if v := headerOf(ctx).requireLeader; len(v) > 0 && v[0] == rpctypes.MetadataHasLeader {
		requireLeader = true
		if !g.followsLeader() {
			return true, rpctypes.ErrGRPCNoLeader
		}
	}
	if m.local {
		if err := g.node.CatchUp(ctx); err != nil {
			return requireLeader, toStatus(err)
		}
	}
	return requireLeader, nil
}

// servedLocally reports whether a member may serve a method from its local state. A restarted
// member must catch up before it serves such a method. The result is false for methods that only
// report on the member itself.
func servedLocally(full string) bool {
	switch full {
	case pb.KV_Range_FullMethodName, pb.KV_RangeStream_FullMethodName, pb.KV_Txn_FullMethodName, pb.Watch_Watch_FullMethodName,
		pb.Lease_LeaseLeases_FullMethodName, pb.Maintenance_Hash_FullMethodName, pb.Maintenance_HashKV_FullMethodName,
		musterpb.Sequence_Append_FullMethodName:
		return true
	}
	return false
}

// A hotHandler is a fast-path handler that decodes its own request.
type hotHandler func(ctx context.Context, decode func(any) error) (any, error)

// hot converts a fast-path handler into a gRPC method handler. The result applies the guard's
// checks directly and bypasses gRPC's interceptors, which allocate two objects per call.
func (g *guard) hot(full string, serve hotHandler) (grpc.MethodHandler, error) {
	m, err := g.method(full)
	if err != nil {
		return nil, err
	}
	if g.traces != nil {
		serve = g.traces.hot(full, serve)
	}
	return func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		g.admission.begin(full)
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
			return nil, g.addRemedy(ctx, m, err)
		}
		return reply, nil
	}, nil
}

func (g *guard) finish(ctx context.Context, m *method, start time.Time, err error) {
	took := time.Since(start)
	m.done(err, took)
	g.noteOutcome(ctx, m, start, took, err)
}

// noteOutcome counts the reply to a request, and records the request if it was refused or slow.
func (g *guard) noteOutcome(ctx context.Context, m *method, start time.Time, took time.Duration, err error) {
	if err == nil {
		m.sent.Inc()
	} else {
		g.noteRefusal(ctx, m, err)
	}
	if took > g.warnAfter && g.warnAfter > 0 {
		g.metrics.slow.Inc()
		if g.logged.Allow() {
			g.logSlow(ctx, m, start, took, err)
		}
	}
}

// logSlow logs etcd's "request stats" line. It omits the request's content, which may be secret and
// is no longer available here.
func (g *guard) logSlow(ctx context.Context, m *method, start time.Time, took time.Duration, err error) {
	g.log.Warn("request stats", "start time", start, "time spent", took,
		"remote", g.carrier.remote(ctx), "response type", m.full, "code", status.Code(err).String())
}

// isShort reports whether a method's calls are frequent, and need little time unless they take a
// turn; see [limits.turn]. Those of the KV service do not pass the interceptors.
func isShort(method string) bool {
	return strings.HasPrefix(method, "/etcdserverpb.Lease/") || method == pb.Maintenance_Status_FullMethodName
}

func (g *guard) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	m, err := g.method(info.FullMethod)
	if err != nil {
		return nil, err
	}
	if !isShort(m.full) {
		g.onLongWork()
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
	return reply, g.addRemedy(ctx, m, err)
}

func (g *guard) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	m, err := g.method(info.FullMethod)
	if err != nil {
		return err
	}
	if !isShort(m.full) {
		g.onLongWork()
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
		g.noteRefusal(ctx, m, err)
		return err
	}
	g.noteExport(ctx, m)
	caller := &streamAuth{authenticate: func() (access.Caller, error) {
		ctx, err := g.authorizeFor(ss.Context(), cmp.Or(m.Access.Request(), m.Access))
		return access.From(ctx), err
	}}
	if m.internal == nil {
		ctx = context.WithValue(ctx, internalKey{}, true)
	}
	ctx, cancel := context.WithCancelCause(context.WithValue(ctx, streamAuthKey{}, caller))
	defer cancel(nil)
	open := openStream{cancel: cancel, requireLeader: requireLeader}
	if m.full == pb.Lease_LeaseKeepAlive_FullMethodName || m.full == musterpb.Presence_Hold_FullMethodName {
		open.transport = statusWriterOf(ss.Context())
	}
	remove, err := g.streams.add(open)
	if err != nil {
		return err
	}
	defer remove()
	err = handler(srv, &guardedStream{ServerStream: ss, ctx: causeContext{ctx}, method: m, guard: g, auth: caller})
	return g.addRemedy(ctx, m, err)
}

// internalKey marks the context of a stream that this process opened for itself.
type internalKey struct{}

// A guardedStream is a server stream that counts its messages. Its context also ends when the
// server stops, or when the stream requires a leader and there has been none for too long.
//
// RecvMsg does not return when that context ends. A handler that blocks in RecvMsg must therefore
// also watch the context, or be interrupted by a statusWriter.
type guardedStream struct {
	grpc.ServerStream
	ctx    context.Context
	method *method
	guard  *guard
	auth   *streamAuth
	// key is the key in the request. It is set only for server-streaming calls that are metered.
	key []byte
}

func (s *guardedStream) Context() context.Context { return s.ctx }

// SendMsg fails if the caller's credentials are no longer valid, or if the caller of a backup has
// lost the right to take one. On streams whose requests are authorized individually, the handler
// checks the credentials instead.
func (s *guardedStream) SendMsg(m any) error {
	if a := s.method.Access; a != access.Requests && a != access.Public {
		if state := s.guard.node.View().Auth; state.Enabled {
			caller, err := s.auth.check(state)
			if err == nil && a == access.Backup {
				err = toStatus(state.CheckBackup(caller.User))
			}
			if err != nil {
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

// A causeContext is a context whose Err method returns the cancellation cause. A handler that
// returns ctx.Err() then reports "no leader" instead of "canceled". The error "canceled" would make
// the client assume that it had canceled the call itself.
type causeContext struct{ context.Context }

func (c causeContext) Err() error {
	if c.Context.Err() == nil {
		return nil
	}
	return context.Cause(c.Context)
}

// maxLeaderlessTimeouts is the number of consecutive election timeouts without a leader after which
// require-leader streams end. Ending them sooner would make all their clients reconnect, which
// costs far more than letting some requests fail during a short outage.
const maxLeaderlessTimeouts = 3

// watchLeader ends require-leader streams once there has been no leader for maxLeaderlessTimeouts
// election timeouts. A crowd delays elections and would grow if the streams ended, so the time of
// a crowd does not count. watchLeader runs until ctx ends.
func (g *guard) watchLeader(ctx context.Context, every time.Duration, crowded func() bool) {
	missing := 0
	for range retry.Ticks(ctx, every) {
		g.admission.reconcile()
		if g.followsLeader() {
			missing = 0
			continue
		}
		if crowded != nil && crowded() {
			continue
		}
		if missing++; missing >= maxLeaderlessTimeouts {
			g.streams.endLeaderless(rpctypes.ErrGRPCNoLeader)
		}
	}
}
