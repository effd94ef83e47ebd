package member

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/presence"
)

// Each member watches the agents, registrars and programs that hold a stream of package presence to
// it. The tracker decides which of them are missing, and the marker then marks their leases as suspect.
// That affects only who gets traffic: a lease still expires after its TTL.

var (
	errPresenceStarting = status.Error(codes.Unavailable, "muster: the member is starting")
	errPresenceNoLease  = status.Error(codes.NotFound, "muster: the member does not know the lease")
	errPresenceNoSocket = status.Error(codes.Unimplemented, "muster: the member cannot watch this kind of connection")
)

// A presenceServer serves the streams.
type presenceServer struct {
	tracker *presenceTracker
	streams atomic.Pointer[v3rpc.Streams] // nil until the member is ready
}

func mountPresence(cfg *server.Config) *presenceServer {
	p, log := &presenceServer{tracker: newPresenceTracker()}, cfg.Logger
	cfg.Services = append(cfg.Services, func(r grpc.ServiceRegistrar) { musterpb.RegisterPresenceServer(r, p) })
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		node := local.Insight().Node()
		p.tracker.crowded = local.Insight().ExcusesSilence
		p.streams.Store(new(local.Streams()))
		local.Insight().AnswerWith(p.tracker.answer)
		local.Insight().AnswerWith(p.tracker.sidecars.answer)
		local.Serving()
		var sharing sync.WaitGroup
		defer sharing.Wait()
		sharing.Go(func() { p.tracker.sidecars.share(ctx, node, p.tracker.ownSidecars) })
		m := marker{node: node, journal: &local.Insight().Journal, log: log, tracker: p.tracker}
		m.run(ctx)
		return nil
	})
	return p
}

// Hold serves a stream on one goroutine. The member interrupts Recv when it ends the stream.
func (p *presenceServer) Hold(stream musterpb.Presence_HoldServer) error {
	ctx, streams := stream.Context(), p.streams.Load()
	if streams == nil {
		return errPresenceStarting
	}
	h, err := presence.Accept(stream, streams.Conn(ctx))
	if err != nil {
		return err
	}
	return cmp.Or(p.hold(ctx, h), ctx.Err())
}

// holdRequest is like Hold for an HTTP request.
func (p *presenceServer) holdRequest(ctx context.Context, h presence.Holder) error {
	h.Conn = access.NetConn(ctx)
	return p.hold(ctx, h)
}

// hold watches a holder until its stream ends. An error means that the holder was refused.
func (p *presenceServer) hold(ctx context.Context, h presence.Holder) error {
	streams := p.streams.Load()
	if streams == nil {
		return errPresenceStarting
	}
	// Even without the means to watch a machine, the member notices that a process closes its socket.
	_, watchable := socket.Silence(h.Conn)
	if h.Conn == nil || !watchable && h.Hello.IsAgent() {
		return errPresenceNoSocket
	}
	v := streams.View()
	l, ok := v.Leases.Lookup(h.Hello.Lease)
	if err := streams.MayRenew(ctx, v, h.Hello.Lease); err != nil || !ok {
		return cmp.Or(err, errPresenceNoLease)
	}

	var sending sync.Mutex // stays locked once the stream has ended
	a := &trackedHost{Hello: h.Hello, proxied: !h.Direct()}
	a.authorize = func(v *machine.View) error { return streams.MayStillRenew(ctx, v, h.Hello.Lease) }
	a.silence = func() (time.Duration, bool) {
		silence, connected := socket.Silence(h.Conn)
		return silence, connected || !watchable
	}
	a.probe = func() {
		if sending.TryLock() {
			go func() {
				defer sending.Unlock()
				_ = socket.Probe(h.Conn, a.idle) // another stream of the connection may have set a longer time
				_ = h.Send()
			}()
		}
	}
	sending.Lock()
	p.tracker.join(a, time.Duration(l.TTL)*time.Second, time.Now())
	// These calls fail only if the connection is closed, which ends the stream.
	_ = socket.Probe(h.Conn, a.idle)
	_ = h.Send()
	sending.Unlock()
	end := h.AwaitEnd()
	p.tracker.leave(a, end, time.Now())
	sending.Lock()
	return nil
}
