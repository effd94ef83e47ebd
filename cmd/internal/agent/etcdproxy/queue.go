package etcdproxy

import (
	"cmp"
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// relayDispatch relays the dispatch stream of a queue or topic on its own upstream stream. The member
// checks the caller's credentials while the stream lasts. The stream never moves to another
// member, because only the client can find out what became of its unanswered requests.
func (p *Proxy) relayDispatch(ctx context.Context, s grpc.ServerStream, c caller, method string) error {
	ctx, cancel := p.streamContext(ctx)
	defer cancel(nil)
	history := p.history()
	defer context.AfterFunc(history, func() { cancel(errOtherCluster) })() //nolint:contextcheck // it only ends ctx

	// A client that sends nothing must not occupy a stream of the agent's connection.
	var greeting raw
	hold, err := p.receiver.Receive(ctx, &greeting, false)
	if err != nil {
		return ignoreEOF(err)
	}
	defer hold.Close()

	opts := []grpc.CallOption{withCodec}
	if method == musterpb.Publisher_Publish_FullMethodName {
		opts = append(opts, topicAffinity(greeting))
	}
	up, err := p.cluster.NewStream(c.outgoing(ctx), bidiStream, method, opts...)
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	_ = up.SendMsg(&greeting) // RecvMsg reports a failure
	go p.relayDispatchRequests(ctx, up, cancel)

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

// topicAffinity selects the member for a topic's stream, as the SDK does. That member rejects a
// malformed first message.
func topicAffinity(greeting raw) grpc.CallOption {
	var m wrapperspb.BytesValue
	_ = proto.Unmarshal(greeting, &m)
	spec, _ := dispatch.ParseTopicSpec(m.GetValue())
	return clientinfo.Affinity{Key: spec.Prefix}
}

// relayDispatchRequests sends the client's requests to up, until either stream ends.
func (p *Proxy) relayDispatchRequests(ctx context.Context, up grpc.ClientStream, fail func(error)) {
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
