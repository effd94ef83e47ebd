package sdk

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// Relay returns a connection for proxies, which forward the calls of other programs. Like
// [Client.Conn], it fails over and never retries a write that may have been executed. Unlike Conn,
// it tries each member at most once, adds no deadline or token, accepts any cluster, and returns
// gRPC codes and messages unchanged.
//
// If a write reached no member, the returned status has a detail that says so. A proxy should
// forward that status. This package's clients then retry the write instead of returning
// [ErrUnknownOutcome].
//
// The connection uses the client's TLS settings. If a call has no token, a member therefore
// attributes it to the user in the client's certificate.
func (c *Client) Relay() grpc.ClientConnInterface { return relay{c.conn} }

type relay struct{ f *failover }

func (r relay) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	viaLeader := needsLeader(method, args)
	if viaLeader {
		ctx = withRequireLeader(ctx)
	}
	read, connecting := isRead(method, args), ctx
	if !read {
		var cancel context.CancelFunc
		connecting, cancel = beforeDeadline(ctx)
		defer cancel()
	}
	last := tryNext // the outcome of the last attempt that was sent
	err := r.eachMember(connecting, func(m *member) (verdict, error) {
		call, err := r.prepare(ctx, connecting, m)
		if err != nil {
			return tryNext, err
		}
		var p peer.Peer
		var trailer metadata.MD
		err = m.cc.Invoke(call.ctx, method, args, reply, append(slices.Clip(opts), grpc.Peer(&p), grpc.Trailer(&trailer))...) //nolint:contextcheck // call.ctx derives from ctx
		if err == nil {
			if viaLeader {
				r.f.noteAnswer()
			}
			return final, nil
		}
		if rejected := call.rejected(err, trailer); rejected != nil {
			return tryNext, rejected
		}
		if last = classify(err, p.Addr != nil, read); last == final && viaLeader {
			r.f.noteAnswer()
		}
		return last, err
	})
	if err == nil || read || last != tryNext {
		return err
	}
	if status.Code(err) == codes.DeadlineExceeded && ctx.Err() == nil {
		err = status.Error(codes.Unavailable, "timed out waiting for a connection to a member")
	}
	return markUnsent(err)
}

func (r relay) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (opened grpc.ClientStream, err error) {
	err = r.eachMember(ctx, func(m *member) (verdict, error) {
		call, err := r.prepare(ctx, ctx, m)
		if err != nil {
			return tryNext, err
		}
		s, err := r.f.openStream(call.ctx, m, desc, method, opts) //nolint:contextcheck // call.ctx derives from ctx
		if err != nil {
			return classify(err, false, true), err
		}
		opened = &relayedStream{ClientStream: s, call: call, viaLeader: provesLeader(ctx, method)}
		return final, nil
	})
	if err != nil && method == musterpb.Sequence_Append_FullMethodName {
		err = markUnsent(err)
	}
	return opened, err
}

// relayedCall is one attempt of a relayed call.
type relayedCall struct {
	relay
	m     *member
	ctx   context.Context
	epoch *binding.Epoch // nil if any cluster may answer
	// callersHistory is set if the caller sent a history ID. A member's rejection of that ID is
	// then passed on to the caller.
	callersHistory bool
}

// prepare sets up one attempt on the member m. If the client has a strict binding, as the agent's
// clients do, prepare first checks that m belongs to the client's cluster. That check uses the
// context "connecting".
func (r relay) prepare(ctx, connecting context.Context, m *member) (*relayedCall, error) {
	call := &relayedCall{relay: r, m: m, ctx: ctx}
	if !r.f.strict() {
		return call, nil
	}
	token, _ := r.f.auth.cachedToken()
	var err error
	if call.epoch, err = r.f.prepare(connecting, m, token, true); err != nil {
		return nil, unavailable(connecting, m, err)
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	if call.callersHistory = historyIn(md).Known(); !call.callersHistory {
		delete(md, historyid.Key)
		call.ctx = withHistory(metadata.NewOutgoingContext(ctx, md), call.epoch)
	}
	return call, nil
}

// rejected returns the error for the caller if the member refused the call because its history ID
// differs from the client's. Otherwise it returns nil.
func (c *relayedCall) rejected(err error, trailer metadata.MD) error {
	if c.epoch == nil {
		return nil
	}
	rejected := c.f.rejectedHistory(c.ctx, c.m, c.epoch, err, trailer)
	if rejected == nil || c.callersHistory && c.epoch.Replaced() != nil {
		return nil
	}
	return unavailable(c.ctx, c.m, rejected)
}

// unavailable converts an ErrOtherCluster to the status Unavailable, which makes etcd's clients
// retry.
func unavailable(ctx context.Context, m *member, err error) error {
	switch {
	case ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	case errors.Is(err, ErrOtherCluster):
		return status.Errorf(codes.Unavailable, "%s: %v", m.name, err)
	}
	return err
}

// eachMember calls try until a member accepts the call or all members have been tried.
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
		r.demoteOnFailure(ctx, m, err)
		if v != tryNext || ctx.Err() != nil || attempt >= len(r.f.Endpoints()) {
			return err
		}
	}
}

// demoteOnFailure demotes m if it is unavailable or did not respond before the caller's deadline.
func (r relay) demoteOnFailure(ctx context.Context, m *member, err error) {
	// When a remote caller times out, its cancellation often arrives just before the deadline
	// passes here. Count that as a timeout too.
	const slack = 20 * time.Millisecond
	deadline, bounded := ctx.Deadline()
	late := bounded && time.Until(deadline) < slack || errors.Is(context.Cause(ctx), context.DeadlineExceeded)
	if late || status.Code(err) == codes.Unavailable || isLearner(err) {
		r.f.demote(m, err)
	}
}

// provesLeader reports whether each response of a relayed stream shows that its member has a leader.
// A member serves watches and reads without one, unless the caller forbids that.
func provesLeader(ctx context.Context, method string) bool {
	if method == pb.Watch_Watch_FullMethodName || strings.HasPrefix(method, "/etcdserverpb.KV/") {
		return requiresLeader(ctx)
	}
	return needsLeader(method, nil)
}

type relayedStream struct {
	grpc.ClientStream
	call      *relayedCall
	viaLeader bool // see provesLeader
}

func (s *relayedStream) RecvMsg(msg any) error {
	c := s.call
	err := s.ClientStream.RecvMsg(msg)
	if status.Code(err) == codes.FailedPrecondition {
		err = cmp.Or(c.rejected(err, s.Trailer()), err)
	}
	if err == nil && c.epoch != nil && c.epoch.Replaced() != nil {
		return unavailable(c.ctx, c.m, c.epoch.Replaced())
	}
	if err != nil {
		c.demoteOnFailure(c.ctx, c.m, err)
	} else if s.viaLeader {
		c.f.noteAnswer()
	}
	return err
}
