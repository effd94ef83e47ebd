package grpcbudget

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// ServeEach serves a stream of writes, one at a time and in the calling goroutine. It reads each
// request into m and calls serve, which must send the reply or fail. The request stays charged to the
// budget until then. ServeEach returns nil when the client has closed its side.
//
// When ctx ends, the stream ends with its cause, but only between requests. That cause may therefore
// tell the client that its unanswered request was not executed.
func (r *Receiver) ServeEach(ctx context.Context, m any, serve func() error) error {
	// Whoever sets claimed decides how the stream goes on.
	var claimed atomic.Bool
	defer context.AfterFunc(ctx, func() {
		stream, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream)
		if ok && claimed.CompareAndSwap(false, true) {
			_ = stream.WriteStatus(status.Convert(readError(context.Cause(ctx)))) // interrupts Receive
		}
	})()

	for ctx.Err() == nil {
		hold, err := r.Receive(ctx, m, false)
		if !claimed.CompareAndSwap(false, true) {
			hold.Close()
			break
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		err = serve()
		hold.Close()
		if err != nil {
			return err
		}
		claimed.Store(false)
	}
	return readError(context.Cause(ctx))
}
