package v3rpc

import (
	"context"
	"errors"
	"net"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/limit/budget"
)

// Streams supports a stream of Config.Services that serves data from its own memory, and so must
// itself check permissions and charge the memory budget. Except in ReadBarrier, each context must
// be that of the stream.
type Streams struct {
	guard  *guard
	pulses *pulses
}

// Streams returns the support for mounted streams.
func (s *Server) Streams() Streams { return Streams{s.guard, &s.pulses} }

// View returns the member's latest state.
func (s Streams) View() *machine.View { return s.guard.node.View() }

// ReadBarrier returns once View includes every write that was acknowledged before the call.
func (s Streams) ReadBarrier(ctx context.Context) error { return s.guard.node.ReadBarrier(ctx) }

// Permit returns the caller's permissions in v, or the status with which to end the stream. As for
// a watch, the caller stays known after its token has expired, but not after its user has been
// deleted or has a new password.
func (Streams) Permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	return permit(ctx, v)
}

// MayRenew returns nil if the caller may renew a lease in v, or the status with which to end the
// stream.
func (Streams) MayRenew(ctx context.Context, v *machine.View, lease int64) error {
	p, err := permit(ctx, v)
	if err != nil {
		return err
	}
	return toStatus(p.WriteLease(lease))
}

// MayStillRenew is like MayRenew for a caller that has passed it, and also works after the stream has
// ended. Only the user's permissions count: after a change of its password, a client logs in again
// for its renewals, but has no reason to replace an idle stream.
func (Streams) MayStillRenew(ctx context.Context, v *machine.View, lease int64) error {
	caller, err := currentCaller(ctx, v)
	if err != nil && !errors.Is(err, errReauthenticate) {
		return err
	}

	caller.Revision = v.Auth.Revision
	p, err := permitOf(caller, v)
	if err != nil {
		return err
	}
	return toStatus(p.WriteLease(lease))
}

// Conn returns the caller's connection, or nil if the caller is in this process.
func (Streams) Conn(ctx context.Context) net.Conn {
	if o, ok := originOf(ctx); ok {
		return o.Conn.Conn
	}
	return nil
}

// Beat lets the beats of package pulse share a packet with a heartbeat that the stream has just sent.
// That heartbeat followed a ReadBarrier that began at the given time.
func (s Streams) Beat(ctx context.Context, confirmed time.Time) {
	if p, ok := peer.FromContext(ctx); ok && time.Since(confirmed) < beatTimeout && !s.View().HasAlarm(pb.AlarmType_CORRUPT) {
		s.pulses.share(p.Addr.String())
	}
}

// Tab returns the account of the memory that the stream holds for as long as its client wants.
func (Streams) Tab(ctx context.Context) *budget.Tab { return tabOf(ctx) }

// Reserve waits until the memory budget has room for n bytes that the stream is about to send, and
// holds them until release is called. The stream is reset if its client stalls meanwhile.
func (Streams) Reserve(ctx context.Context, n int) (release func(), err error) {
	sender := senderOf(ctx)
	if sender == nil {
		return func() {}, nil
	}
	return sender.Release, budgetStatus(sender.Reserve(ctx, n))
}
