package grpcbudget

import (
	"context"
	"math/rand/v2"

	"google.golang.org/grpc/mem"
)

const (
	// sampling is how many replies one sampled reply stands for.
	sampling = 64
	// callOverhead is about what the transport keeps of a call until its reply is written.
	callOverhead = 2 << 10
	// cloggedBytes is the memory of such calls at which a connection is clogged.
	cloggedBytes = 12 << 20
)

// Sampled reports, at random, whether a unary reply is to be passed to CountUnread. Tiny replies
// are too frequent to follow each of them.
func Sampled() bool { return rand.N(sampling) == 0 }

// CountUnread counts a sampled reply against its connection until the transport has written it.
func CountUnread(ctx context.Context, reply mem.BufferSlice) mem.BufferSlice {
	c, size := connOf(ctx), reply.Len()
	if c == nil || size > Tiny {
		return reply
	}
	cost := int64(sampling * (size + callOverhead))
	c.sampled.Add(cost)
	return append(reply, newMarker(func() { c.sampled.Add(-cost) }))
}

// Clogged reports whether the client has left thousands of replies unread on the connection of a
// call. The server should refuse further calls on it.
func Clogged(ctx context.Context) bool {
	c := connOf(ctx)
	return c != nil && c.sampled.Load() > cloggedBytes
}
