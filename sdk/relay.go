package sdk

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// Relay is a connection for proxies, which pass on the calls of other programs. Like [Client.Conn] it moves off members that fail, and
// never repeats a write that may have been executed. Unlike Conn it tries each member once at most, adds no deadline and no token, accepts
// any cluster, and returns gRPC's errors unchanged.
//
// It shares the client's TLS connections: a member takes a call without a token for one by the user of the client's certificate.
func (c *Client) Relay() grpc.ClientConnInterface { return relay{c.conn} }

type relay struct{ f *failover }

func (r relay) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if needsLeader(method, args) {
		ctx = withRequireLeader(ctx)
	}
	return r.eachMember(ctx, func(m *member) (verdict, error) {
		var p peer.Peer
		err := m.cc.Invoke(ctx, method, args, reply, append(slices.Clip(opts), grpc.Peer(&p))...)
		if err == nil {
			return final, nil
		}
		return judge(err, p.Addr != nil, isRead(method, args)), err
	})
}

func (r relay) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (opened grpc.ClientStream, err error) {
	err = r.eachMember(ctx, func(m *member) (verdict, error) {
		s, err := m.cc.NewStream(ctx, desc, method, opts...)
		if err != nil {
			return judge(err, false, true), err
		}
		opened = &relayedStream{ClientStream: s, relay: r, m: m, ctx: ctx}
		return final, nil
	})
	return opened, err
}

// eachMember calls try until a member has taken the call or each has had its turn.
func (r relay) eachMember(ctx context.Context, try func(*member) (verdict, error)) error {
	for attempt := 1; ; attempt++ {
		m, err := r.f.pick(ctx)
		if errors.Is(err, ErrClosed) {
			return status.Error(codes.Unavailable, err.Error())
		}
		if err != nil {
			return status.FromContextError(err).Err()
		}
		v, err := try(m)
		if err == nil {
			return nil
		}
		r.blame(ctx, m, err)
		if v != elsewhere || ctx.Err() != nil || attempt >= len(r.f.endpoints()) {
			return err
		}
	}
}

// blame demotes a member that can't serve, or that stayed silent until the caller's time ran out.
func (r relay) blame(ctx context.Context, m *member, err error) {
	// A remote caller's cancellation often arrives just before its deadline passes here.
	const slack = 20 * time.Millisecond
	deadline, bounded := ctx.Deadline()
	late := bounded && time.Until(deadline) < slack || errors.Is(context.Cause(ctx), context.DeadlineExceeded)
	if late || status.Code(err) == codes.Unavailable || isLearner(err) {
		r.f.demote(m, err)
	}
}

type relayedStream struct {
	grpc.ClientStream
	relay relay
	m     *member
	ctx   context.Context
}

func (s *relayedStream) RecvMsg(msg any) error {
	err := s.ClientStream.RecvMsg(msg)
	if err != nil {
		s.relay.blame(s.ctx, s.m, err)
	}
	return err
}
