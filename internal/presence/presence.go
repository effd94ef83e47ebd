// Package presence defines the gRPC method musterpb.Presence/Hold, with which an agent lets a member
// notice its death before its lease expires.
//
// The agent sends the ID of its lease, as a google.protobuf.Int64Value, and keeps the stream open.
// The member sends an empty message once it has accepted the stream, and again whenever it wants the
// agent's kernel to acknowledge something. An idle stream wakes neither program. The agent says
// goodbye by closing its side of the stream, and the member then ends it.
//
// Package suspicion describes what the member writes about an agent that is gone without a goodbye.
// Members of earlier releases answer Unimplemented.
package presence

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/retry"
)

// The names of the gRPC service and its method.
const (
	ServiceName = "musterpb.Presence"
	Method      = "/" + ServiceName + "/Hold"
)

// StreamDesc describes the method. It has no handler.
var StreamDesc = grpc.StreamDesc{StreamName: "Hold", ClientStreams: true, ServerStreams: true}

// goodbyeTimeout limits how long an agent waits for the member to acknowledge its goodbye.
const goodbyeTimeout = 250 * time.Millisecond

// Keep holds a stream for a lease until ctx ends, and then says goodbye. It replaces a stream that
// fails.
func Keep(ctx context.Context, conn grpc.ClientConnInterface, lease int64) {
	backoff := retry.Jittered(50*time.Millisecond, time.Minute)
	for ; ctx.Err() == nil; backoff.Wait(ctx) {
		if hold(ctx, conn, lease) {
			backoff.Reset()
		}
	}
}

// hold holds one stream. It reports whether a member accepted the stream.
func hold(ctx context.Context, conn grpc.ClientConnInterface, lease int64) (welcome bool) {
	open, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, cancel)
	stream, err := conn.NewStream(open, &StreamDesc, Method)
	if stop(); err != nil {
		return false
	}
	_ = stream.SendMsg(wrapperspb.Int64(lease)) // if SendMsg fails, RecvMsg does too
	defer context.AfterFunc(ctx, func() {
		_ = stream.CloseSend() // never fails
		time.AfterFunc(goodbyeTimeout, cancel)
	})()
	for stream.RecvMsg(new(emptypb.Empty)) == nil {
		welcome = true
	}
	return welcome
}
