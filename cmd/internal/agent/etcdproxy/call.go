package etcdproxy

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// jsonCopies is the number of copies of a reply that the JSON gateway holds while converting it.
const jsonCopies = 4

// waitingRequests is how many large requests may wait for memory from the budget. waitingFeeds is
// the same limit for feeds (upstream watches). It is lower because a feed can be restarted.
const waitingRequests, waitingFeeds = 256, 32

// errExhausted refuses a request, so it must not follow the execution of a write. It begins like a
// member's "too many requests", which tells clients that they can repeat the request.
var errExhausted = status.Errorf(codes.ResourceExhausted, "etcdserver: %v", budget.ErrExhausted)

// A call is a client's stream whose messages count against the memory budget.
type call struct {
	grpc.ServerStream
	proxy   *Proxy
	sender  *grpcbudget.Sender
	unary   bool
	request *budget.Hold // memory charged for a unary call's request, if it is large
}

func (p *Proxy) newCall(s grpc.ServerStream, unary bool) *call {
	c := &call{ServerStream: s, proxy: p, unary: unary}
	c.sender = grpcbudget.NewSender(s.Context(), p.cfg.Budget, c.account)
	grpcbudget.DisableCompression(s.Context())
	return c
}

func (c *call) close() {
	c.request.Close()
	c.sender.Close()
}

func (c *call) account() string { return c.proxy.account(c.Context()) }

// account returns the name under which the memory budget charges a call: the client's user name if
// it is known, and otherwise the client's address.
func (p *Proxy) account(ctx context.Context) string {
	var address string
	if from, ok := peer.FromContext(ctx); ok {
		address = from.Addr.String()
		// If the call came through the JSON gateway, the client's address is the last entry in
		// x-forwarded-for.
		if _, direct := from.Addr.(clientAddr); !direct {
			hops := strings.Join(metadata.ValueFromIncomingContext(ctx, "x-forwarded-for"), " ")
			address = hops[strings.LastIndexByte(hops, ' ')+1:]
		}
	}
	return budget.Account(p.userOf(p.callerOf(ctx)), address)
}

// userOf returns the user to whom the caller's token was issued through this proxy, or "".
func (p *Proxy) userOf(c caller) string {
	return p.cfg.Callers.LoginOf(c.token).User()
}

// fromGateway reports whether a call was made by the JSON gateway.
func fromGateway(ctx context.Context) bool {
	from, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	_, direct := from.Addr.(clientAddr)
	return !direct
}

// reserve waits until the memory budget grants n bytes for replies. The reservation lasts until the
// call ends.
func (c *call) reserve(ctx context.Context, n int) error {
	if fromGateway(c.Context()) { //nolint:contextcheck // the stream's context names the client
		// A JSON request that waits for memory still occupies its goroutine stacks. That is about
		// as much memory as the flow-control window of a waiting gRPC request. Both kinds of
		// request therefore count against the same limit on waiting requests.
		return budgetStatus(ctx, c.proxy.receiver.Waitlist.Wait(ctx, c.account(), func(ctx context.Context) error { //nolint:contextcheck // the stream's context names the client
			return c.sender.Reserve(ctx, jsonCopies*n)
		}))
	}
	return budgetStatus(ctx, c.sender.Reserve(ctx, n))
}

func budgetStatus(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	}
	return errExhausted
}

func (c *call) RecvMsg(m any) error {
	hold, err := c.proxy.receiver.Receive(c.Context(), m, false)
	if c.unary {
		c.request = hold
	} else {
		hold.Close()
	}
	return err
}

// wait blocks until the transport has written the queued messages. A few small messages may remain
// queued.
func (c *call) wait() error { return budgetStatus(c.Context(), c.sender.Wait(c.Context())) }

// An events value holds part of a batch of watch events, already encoded. SendMsg queues it without
// waiting for the transport.
//
// The sender must therefore wait for the transport, by calling the wait method, before it takes a
// batch from the feed. Waiting later would hold the batch in memory that the budget does not count,
// because a batch is not counted between leaving the feed and being queued.
type events struct {
	data   mem.BufferSlice
	shared int // bytes that are charged to another call
}

func (c *call) SendMsg(m any) error {
	if m, ok := m.(events); ok {
		return c.ServerStream.SendMsg(c.sender.TrackShared(m.data, m.shared))
	}
	if err := c.wait(); err != nil {
		return err
	}
	data, err := codec{}.Marshal(m)
	switch {
	case err != nil:
		return status.Errorf(codes.Internal, "muster: encoding a reply: %v", err)
	case c.unary && !c.sender.Reserved():
		return c.ServerStream.SendMsg(grpcbudget.TrackReply(c.Context(), c.proxy.cfg.Budget, c.account, data))
	}
	return c.ServerStream.SendMsg(c.sender.Track(data))
}
