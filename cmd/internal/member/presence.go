package member

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/presence"
)

// Each member watches the agents and registrars that hold a stream of package presence to it. The
// tracker decides which of them are missing, and the marker then marks their leases as suspect. That
// affects only who gets traffic: a lease still expires after its TTL.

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

func mountPresence(cfg *server.Config) {
	p, log := &presenceServer{tracker: newPresenceTracker()}, cfg.Logger
	cfg.Services = append(cfg.Services, func(r grpc.ServiceRegistrar) { musterpb.RegisterPresenceServer(r, p) })
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		p.streams.Store(new(local.Streams()))
		p.tracker.crowded = local.Insight().ExcusesSilence
		local.Insight().AnswerWith(p.tracker.answer)
		local.Serving()
		m := marker{node: local.Insight().Node(), journal: &local.Insight().Journal, log: log, tracker: p.tracker}
		m.run(ctx)
		return nil
	})
}

// Hold serves a stream on one goroutine. The member interrupts RecvMsg when it ends the stream.
func (p *presenceServer) Hold(stream musterpb.Presence_HoldServer) error {
	hello, err := presence.ReceiveHello(stream)
	if err != nil {
		return err
	}
	var sending sync.Mutex // stays locked once the stream has ended
	a, err := p.admit(stream.Context(), hello, func() {
		if sending.TryLock() {
			go func() {
				defer sending.Unlock()
				_ = stream.Send(new(emptypb.Empty))
			}()
		}
	})
	if err != nil {
		return err
	}
	sending.Lock()
	err = stream.Send(new(emptypb.Empty))
	sending.Unlock()
	if err == nil {
		err = stream.RecvMsg(new(emptypb.Empty))
	}
	sending.Lock()
	goodbye := err == nil || errors.Is(err, io.EOF)
	p.tracker.leave(a, goodbye, time.Now())
	if goodbye {
		return nil
	}
	return cmp.Or(stream.Context().Err(), err)
}

// admit adds the caller to the tracker, provided that it may renew the lease.
func (p *presenceServer) admit(ctx context.Context, hello presence.Hello, probe func()) (*trackedHost, error) {
	streams := p.streams.Load()
	if streams == nil {
		return nil, errPresenceStarting
	}
	conn := streams.Conn(ctx)
	if _, ok := socket.Silence(conn); !ok {
		return nil, errPresenceNoSocket
	}
	authorize := func(v *machine.View) error { return streams.MayRenew(ctx, v, hello.Lease) }
	v := streams.View()
	l, ok := v.Leases.Lookup(hello.Lease)
	if err := authorize(v); err != nil || !ok {
		return nil, cmp.Or(err, errPresenceNoLease)
	}
	a := &trackedHost{
		lease: hello.Lease, authorize: authorize, proxied: hello.Port != presence.PortOf(conn.RemoteAddr()),
		registrar: hello.Registrar, probe: probe,
		silence: func() (time.Duration, bool) { return socket.Silence(conn) },
	}
	p.tracker.join(a, time.Duration(l.TTL)*time.Second, time.Now())
	_ = socket.Probe(conn, a.idle) // fails only if the connection is closed, which ends the stream
	return a, nil
}
