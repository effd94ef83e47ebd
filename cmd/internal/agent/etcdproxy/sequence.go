package etcdproxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// errReplyLost ends a stream whose unanswered request may have been executed.
var errReplyLost = status.Error(codes.Unavailable, "muster: the stream ended before the agent could relay its reply")

// relayAppends relays a stream of appends on its own upstream stream, one request at a time. A request
// is never sent twice, because only the client can resolve an unanswered one.
func (p *Proxy) relayAppends(ctx context.Context, s grpc.ServerStream, c caller) error {
	// As for a unary call, a request that is under way when the agent stops still gets its reply.
	calling, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(p.history(), func() { cancel(errOtherCluster) })() //nolint:contextcheck // it only ends ctx
	receiving, stop := p.streamContext(calling)
	defer stop(nil)

	var up grpc.ClientStream
	var request, reply raw
	return p.receiver.ServeEach(receiving, &request, func() (err error) {
		if up != nil && up.SendMsg(&request) != nil { // the member has ended the idle stream
			_ = up.RecvMsg(&reply) // makes the next stream avoid a failed member
			up = nil
		}
		if up == nil { // a client that sends nothing must not occupy a stream of the agent's connection
			if up, err = p.openAppends(calling, cancel, c); err != nil {
				return err
			}
			_ = up.SendMsg(&request) // RecvMsg reports a failure
		}
		request = nil

		if err = up.RecvMsg(&reply); err != nil && !errors.Is(err, io.EOF) {
			return cmp.Or(context.Cause(calling), err)
		}
		if err != nil || s.SendMsg(&reply) != nil {
			return errReplyLost
		}
		return nil
	})
}

// openAppends opens an upstream stream that lasts as long as ctx, and cancels ctx if that takes too long.
func (p *Proxy) openAppends(ctx context.Context, cancel func(error), c caller) (grpc.ClientStream, error) {
	timeout := time.AfterFunc(clusterTimeout, func() { cancel(nil) })
	up, err := p.cluster.NewStream(c.outgoing(ctx), bidiStream, musterpb.Sequence_Append_FullMethodName, withCodec)
	if !timeout.Stop() {
		return nil, errNoResponse
	}
	return up, err
}
