package etcdproxy

import (
	"cmp"
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// relayQueue relays a queue's dispatch stream, undecoded, on its own upstream stream. The member
// checks the caller's credentials while the stream lasts. The stream never moves to another
// member, because only the client can find out what became of its unanswered requests.
func (p *Proxy) relayQueue(ctx context.Context, s grpc.ServerStream, c caller) error {
	ctx, cancel := p.streamContext(ctx)
	defer cancel(nil)
	history := p.history()
	defer context.AfterFunc(history, func() { cancel(errOtherCluster) })() //nolint:contextcheck // it only ends ctx

	// A client that sends nothing must not occupy a stream of the agent's connection.
	var prefix raw
	hold, err := p.receiver.Receive(ctx, &prefix, false)
	if err != nil {
		return ignoreEOF(err)
	}
	defer hold.Close()

	up, err := p.cluster.NewStream(c.outgoing(ctx), bidiStream, musterpb.Queue_Dispatch_FullMethodName, withCodec)
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	_ = up.SendMsg(&prefix) // RecvMsg reports a failure
	go p.relayQueueRequests(ctx, up, cancel)

	for {
		var replies raw
		if err := c.call.wait(); err != nil { //nolint:contextcheck // the wait ends with the client's stream
			return err
		}
		if err := up.RecvMsg(&replies); err != nil {
			if history.Err() == nil { // otherwise the stream may still be open, and has no trailer yet
				s.SetTrailer(metadata.MD{dispatch.TrailerKey: up.Trailer()[dispatch.TrailerKey]})
			}
			return cmp.Or(context.Cause(ctx), ignoreEOF(err))
		}
		if err := s.SendMsg(&replies); err != nil {
			return err
		}
	}
}

// relayQueueRequests sends the client's requests to up, until either stream ends.
func (p *Proxy) relayQueueRequests(ctx context.Context, up grpc.ClientStream, fail func(error)) {
	for {
		var requests raw
		hold, err := p.receiver.Receive(ctx, &requests, false)
		if errors.Is(err, io.EOF) {
			_ = up.CloseSend() // never fails
			return
		} else if err != nil {
			fail(err)
			return
		}

		if err = up.SendMsg(&requests); err == nil && hold != nil {
			// SendMsg only queues a message, but the next call waits until most of it is written. An
			// empty message therefore keeps a large one charged to the budget while it is in memory.
			err = up.SendMsg(new(raw))
		}
		hold.Close()
		if err != nil {
			return // RecvMsg reports the cause, after the remaining replies
		}
	}
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
