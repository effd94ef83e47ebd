package sdk

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// A frozen member keeps its connections open, and gRPC may ping only every 10 s. To detect a frozen
// member sooner, the client sends a health check when a connection has been silent for idleAfter. It
// does so only while the connection carries streams that can move, or background calls, and another
// member may be reachable. Those end only if the member stays silent and another member responds.
//
// A sole endpoint is seldom a load balancer, so its idle streams are left to gRPC's pings.
//
// A patient client (see [pulse.Tracker.SetPatient]) waits for pulse.Overdue instead of idleAfter.
const (
	idleAfter     = 2 * time.Second
	healthTimeout = 1250 * time.Millisecond
	// slowHealthTimeout replaces healthTimeout once a second member has been silent too.
	slowHealthTimeout = 10 * time.Second
	// firstCheck delays the first health check, so that short requests need none.
	firstCheck  = 500 * time.Millisecond
	healthCheck = "/grpc.health.v1.Health/Check"
)

var errFrozen = status.Error(codes.Unavailable, "sdk: the member has stopped answering")

// depend returns a context that ends if the client leaves m.
func (f *failover) depend(ctx context.Context, m *member, d *dependent) context.Context {
	ctx, d.cancel = context.WithCancelCause(ctx)
	d.began = time.Now()
	m.dependents.add(f.root, d, func(ctx context.Context) { f.monitor(ctx, m) }) //nolint:contextcheck // it outlives d
	if !f.hasChoice.Load() && !d.mayIdle {
		chanutil.Signal(m.dependents.added) // the monitor may have had only idle streams
	}
	context.AfterFunc(ctx, func() { m.dependents.remove(d) })
	return ctx
}

// departureOr returns why the client has left the member of a context from depend, or else err.
func departureOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && (errors.Is(cause, errFrozen) || errors.Is(cause, errMoved)) {
		return cause
	}
	return err
}

// backgroundCall returns the dependent for a background call, which must leave a frozen member within
// its timeout.
func (f *failover) backgroundCall(ctx context.Context) *dependent {
	timeout := f.timeoutOf(ctx)
	return &dependent{silence: min(timeout/2, idleAfter), mayBePatient: timeout >= pulse.Interval, isCall: true}
}

// monitorCall returns the context for a call on m, and a function that must be given the call's error.
// That function returns the reason if a background call has ended because the client left m.
func (f *failover) monitorCall(ctx context.Context, m *member) (_ context.Context, finish func(error) error) {
	if !f.inBackground(ctx) {
		return ctx, func(err error) error { return err }
	}

	d := f.backgroundCall(ctx)
	ctx = f.depend(ctx, m, d)
	return ctx, func(err error) error {
		d.cancel(nil)
		return departureOr(ctx, err)
	}
}

// A monitoredStream fails when the client leaves its member.
type monitoredStream struct {
	grpc.ClientStream
	ctx     context.Context
	cancel  context.CancelCauseFunc
	release func()
}

func (s *monitoredStream) RecvMsg(msg any) error {
	err := s.ClientStream.RecvMsg(msg)
	if err == nil {
		return nil
	}
	s.cancel(nil)
	s.release()
	return departureOr(s.ctx, err)
}

// openStream opens a stream on m. Streams that can continue on another member are monitored.
func (f *failover) openStream(
	ctx context.Context, m *member, desc *grpc.StreamDesc, method string, opts []grpc.CallOption,
) (grpc.ClientStream, error) {
	d := &dependent{silence: idleAfter, movable: f.inBackground(ctx)}
	switch method {
	case pb.Watch_Watch_FullMethodName:
		d.mayBePatient, d.mayIdle = pulse.WantsBeats(ctx), true
	case pb.Lease_LeaseKeepAlive_FullMethodName:
		_, hasDeadline := ctx.Deadline()
		if _, audited := pulse.Audited(ctx); audited && !hasDeadline { // a keptStream monitors each renewal
			return m.cc.NewStream(ctx, desc, method, opts...)
		}
		d.mayBePatient = hasDeadline
		if f.inBackground(ctx) {
			d = f.backgroundCall(ctx)
		}
	case musterpb.Registry_Follow_FullMethodName, musterpb.Presence_Hold_FullMethodName:
		d.silence = pulse.Overdue // the member sends heartbeats on or beside these streams
		d.mayIdle = wantsQuiet(opts)
	case musterpb.Queue_Dispatch_FullMethodName, musterpb.Sequence_Append_FullMethodName:
		d.mayIdle = true
	default:
		return m.cc.NewStream(ctx, desc, method, opts...)
	}

	ctx = f.depend(ctx, m, d)
	opened, release, err := m.newStream(ctx, desc, method, opts)
	if err != nil {
		d.cancel(nil)
		return nil, departureOr(ctx, err)
	}
	return &monitoredStream{opened, ctx, d.cancel, release}, nil
}

// monitor ends the dependents of m if m freezes. It returns when ctx ends.
func (f *failover) monitor(ctx context.Context, m *member) {
	for delay := firstCheck; wait(ctx, delay, m.dependents.added) == nil; {
		var timeout time.Duration
		delay, timeout = m.dependents.nextCheck(m.liveness.silence(), f.pulse.Patient(), !f.hasChoice.Load())
		if delay > 0 {
			continue
		}

		delay = firstCheck
		if !f.hasChoice.Load() && !f.mayRedial(m) {
			delay = idleAfter
		} else if other := f.findReplacement(ctx, m, timeout, f.mayRedial(m)); other != nil {
			f.leave(m, other, &m.dependents)
		}
	}
}

// leave prefers other to the silent member m, and ends the given dependents of m.
func (f *failover) leave(m, other *member, ending *dependents) {
	f.demote(m, errFrozen)
	f.prefer(other)
	f.cancelOtherDials(other)
	ending.end(errFrozen, func(*dependent) bool { return true })
}

// findReplacement sends m a health check. After the timeout, it asks one other member at a time, and
// returns the first that responds. It returns nil once m has sent anything, or has got another
// connection. Unanswered handshakes stay open while m is silent; see dialBudget. With redial, it
// also tries to replace m's connection, which ends all calls on it.
func (f *failover) findReplacement(ctx context.Context, m *member, timeout time.Duration, redial bool) *member {
	var checking sync.WaitGroup
	defer checking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	heard := m.liveness.heard.Load()
	isSilent := func() bool { return m.liveness.heard.Load() == heard }
	checking.Go(func() {
		defer cancel()
		m.responds(ctx)
	})
	if redial {
		checking.Go(func() { f.redialWhileSilent(ctx, m, timeout, isSilent) })
	}

	defer func() {
		if !isSilent() {
			f.cancelOtherDials(m)
		}
	}()

	patience := healthTimeout
	for pause := timeout; retry.Sleep(ctx, pause); pause = idleAfter {
		for _, other := range f.candidates(m) {
			if !isSilent() || ctx.Err() != nil {
				return nil
			}
			if !other.ready() && f.dials.admit() {
				other.cc.cancelDial() // skips a backoff, or lets a load balancer choose again
			} else if !other.hasSocket() {
				continue
			}

			check, stop := context.WithTimeout(ctx, patience)
			responds := other.responds(check) && other.cc.awaitReady(check)
			if check.Err() != nil {
				patience = slowHealthTimeout
			}
			stop()
			if responds && isSilent() {
				return other
			}
			if !other.hasSocket() {
				other.cc.cancelDial()
			}
		}
	}
	return nil
}

// candidates returns the members other than m. Those with an unanswered handshake come last, so that
// the dialBudget goes to the endpoints that have not been tried.
func (f *failover) candidates(m *member) []*member {
	var untried, tried []*member
	for _, other := range f.membersExcept(m) {
		if other.handshaking() {
			tried = append(tried, other)
		} else {
			untried = append(untried, other)
		}
	}
	return append(untried, tried...)
}

// responds sends a health check, and reports whether any data arrived before it ended.
func (m *member) responds(ctx context.Context) bool {
	before := m.liveness.heard.Load()
	_ = m.cc.Invoke(ctx, healthCheck, &emptypb.Empty{}, &emptypb.Empty{})
	return m.liveness.heard.Load() != before
}
