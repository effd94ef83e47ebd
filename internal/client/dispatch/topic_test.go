package dispatch

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// countMessages is a Publisher that returns the number of messages in each call.
func countMessages(_ context.Context, _ *Receipt, values [][]byte) (int64, error) {
	return int64(len(values)), nil
}

func TestTopicStreamChecksItsInput(t *testing.T) {
	const forTopic, forQueue = musterpb.Publisher_Publish_FullMethodName, musterpb.Queue_Dispatch_FullMethodName
	publish := func(lease int64, value []byte) []byte {
		return appendRequest(nil, 1, &Request{Kind: Publish, ID: "x", Lease: lease, Value: value})
	}
	sized := func(n int) []byte { return appendField(nil, make([]byte, n)) }
	spec, one := TopicSpec{Prefix: "t/"}.encode(), publish(1, sized(1))
	ack := appendRequest(nil, 1, &Request{Kind: Ack, ID: "x", Owner: "x", Rev: 1})

	for name, tc := range map[string]struct {
		method            string
		greeting, request []byte
		valid             bool
	}{
		"largest":           {forTopic, spec, publish(1, sized(MaxMessageBytes)), true},
		"most messages":     {forTopic, spec, publish(1, bytes.Repeat(sized(0), MaxMessages)), true},
		"too large":         {forTopic, spec, publish(1, append(sized(MaxMessageBytes), sized(1)...)), false},
		"too many messages": {forTopic, spec, publish(1, bytes.Repeat(sized(0), MaxMessages+1)), false},
		"no message":        {forTopic, spec, publish(1, nil), false},
		"message cut short": {forTopic, spec, publish(1, sized(5)[:3]), false},
		"no lease":          {forTopic, spec, publish(0, sized(1)), false},
		"no limits":         {forTopic, []byte("t/"), one, false},
		"no slash":          {forTopic, TopicSpec{Prefix: "t"}.encode(), one, false},
		"a queue's request": {forTopic, spec, ack, false},
		"a queue's stream":  {forQueue, []byte("q/"), one, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				stores := make(chan *sdk.Client, 1)
				store := membertest.Open(t, func(s grpc.ServiceRegistrar) {
					Register(s, Config{
						Client: func(context.Context) (*sdk.Client, error) { return <-stores, nil },
						Caller: func(context.Context) any { return nil },
						Topic:  func(*sdk.Client, TopicSpec) Publisher { return countMessages },
					})
				}).Client(t)
				stores <- store
				conn, err := store.Conn().NewStream(t.Context(), &musterpb.Publisher_ServiceDesc.Streams[0], tc.method)
				if err != nil {
					t.Fatal(err)
				}

				_ = conn.SendMsg(wrapperspb.Bytes(tc.greeting)) // RecvMsg reports the cause of a failure
				_ = conn.SendMsg(wrapperspb.Bytes(tc.request))
				var m wrapperspb.BytesValue
				for err == nil && len(m.Value) == 0 {
					err = conn.RecvMsg(&m)
				}
				r, _, _ := nextReply(m.Value)
				if (r.outcome == executed) != tc.valid || (status.Code(err) == codes.InvalidArgument) == tc.valid {
					t.Errorf("got the reply %+v and the error %v", r, err)
				}
			})
		})
	}
}
