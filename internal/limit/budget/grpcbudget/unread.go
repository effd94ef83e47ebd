package grpcbudget

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/mem"
)

const (
	// sampleRate is the number of replies that one sampled reply represents.
	sampleRate = 64
	// callOverhead is the approximate memory that the transport uses for a call until its reply is
	// written.
	callOverhead = 2 << 10
	// A connection counts as clogged once its calls with unwritten replies use cloggedBytes of
	// memory in total, and its client has read none of those replies for cloggedTime. The replies to
	// a burst of calls queue up even for a client that reads, so that one may have burstBytes.
	cloggedBytes = 12 << 20
	cloggedTime  = 2 * time.Second
	burstBytes   = 160 << 20
)

// Sampled decides at random whether a unary reply should be passed to CountUnread. Tiny replies are
// too frequent to track individually.
func Sampled() bool { return rand.N(sampleRate) == 0 }

// CountUnread adds a sampled reply to its connection's estimate of unread data. The reply stays in
// the estimate until the transport has written it.
func CountUnread(ctx context.Context, reply mem.BufferSlice) mem.BufferSlice {
	c, size := connOf(ctx), reply.Len()
	if c == nil || size > Tiny {
		return reply
	}
	cost := int64(sampleRate * (size + callOverhead))
	c.sampled.Add(cost)
	return append(reply, newMarker(func() {
		c.sampled.Add(-cost)
		c.sampleRead.Store(time.Now().UnixNano())
	}))
}

// Clogged reports whether the client has left thousands of replies unread on the connection of a
// call. The server should refuse further calls on it.
func Clogged(ctx context.Context) bool {
	c := connOf(ctx)
	if c == nil || c.sampled.Load() <= cloggedBytes {
		return false
	}
	return c.sampled.Load() > burstBytes || time.Since(time.Unix(0, c.sampleRead.Load())) >= cloggedTime
}
