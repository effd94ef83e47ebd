package grpcbudget

import "context"

// WaitingStreams returns how many of a connection's streams may be held by calls that wait for
// events. The rest stay free for other calls: a client that has reached HTTP/2's limit on streams
// queues all further calls, even lease renewals, and reports nothing.
func WaitingStreams(streams uint32) int64 {
	return max(1, int64(streams)*63/64)
}

// HoldStream counts a call that waits for events, until release is called. It fails if the call's
// connection already has limit such calls.
func HoldStream(ctx context.Context, limit int64) (release func(), ok bool) {
	c := connOf(ctx)
	if c == nil {
		return func() {}, true
	}
	if c.waiting.Add(1) > limit {
		c.waiting.Add(-1)
		return nil, false
	}
	return func() { c.waiting.Add(-1) }, true
}
