package etcdproxy

import (
	"cmp"
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/presence"
)

// relayPresence relays the stream with which a program or registrar lets its death be noticed. The
// JSON gateway has no route to it.
func (p *Proxy) relayPresence(ctx context.Context, s grpc.ServerStream, c caller) error {
	client, _ := peer.FromContext(ctx)
	stream := &grpc.GenericServerStream[wrapperspb.BytesValue, emptypb.Empty]{ServerStream: s}
	h, err := presence.Accept(stream, client.Addr.(clientAddr).conn)
	if err != nil {
		return ignoreEOF(err)
	}

	ctx, cancel := p.streamContext(context.WithoutCancel(ctx))
	defer cancel(nil)
	defer context.AfterFunc(p.history(), func() { cancel(errOtherCluster) })() //nolint:contextcheck // it only ends ctx
	err = presence.Relay(c.outgoing(ctx), p.cluster, h)
	return cmp.Or(context.Cause(ctx), err)
}
