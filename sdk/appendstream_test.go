package sdk_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// openAppends opens a stream, and returns a function that appends values under a prefix.
func openAppends(t *testing.T, c *sdk.Client) func(prefix string, values ...[]byte) error {
	s := must.Get(musterpb.NewSequenceClient(c.Conn()).Append(t.Context()))
	request := new(musterpb.AppendRequest)
	return func(prefix string, values ...[]byte) error {
		request.Prefix, request.Values = []byte(prefix), values
		_ = s.Send(request) // Recv reports a failure
		reply, err := s.Recv()
		request.Since = reply.GetPosition()
		return err
	}
}

func TestAnAppendErrorTellsARefusalFromARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		root := m.EnableAuth(t, "ann")
		membertest.Grant(t, root, "ann", authpb.Permission_READWRITE, "a/")
		ann := m.Login(t, "ann")

		err := openAppends(t, ann)("b/", nil)
		if !errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnavailable) ||
			!strings.Contains(err.Error(), `user "ann", reading and writing prefix "b/"`) {
			t.Errorf("without permission: %v", err)
		}

		appendTo := openAppends(t, ann)
		if err := errors.Join(appendTo("a/"), appendTo("a/", nil)); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Hour)
		if err := appendTo("a/", nil); !errors.Is(err, sdk.ErrUnavailable) || errors.Is(err, sdk.ErrUnknownOutcome) {
			t.Errorf("with an expired token: %v", err)
		}
		if err := openAppends(t, ann)("a/"); err != nil {
			t.Errorf("on the next stream: %v", err)
		}
	})
}

// deafStream loses every reply.
type deafStream struct{ grpc.ClientStream }

func (s deafStream) RecvMsg(m any) error {
	return cmp.Or(s.ClientStream.RecvMsg(m), status.Error(codes.Unavailable, "connection reset"))
}

func openDeaf(
	ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, d, cc, method, opts...)
	return deafStream{s}, err
}

func TestOnlyAnUnansweredAppendOfValuesHasAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := must.Get(sdk.Open(t.Context(), sdk.Config{
			Endpoints: []string{"member:1"}, Dial: membertest.Open(t).Dial,
			Internal: clientinfo.Options{Dial: []grpc.DialOption{grpc.WithChainStreamInterceptor(openDeaf)}},
		}))
		defer c.Close()
		for want, values := range map[error][][]byte{sdk.ErrUnknownOutcome: {nil}, sdk.ErrUnavailable: nil} {
			err := openAppends(t, c)("a/", values...)
			if !errors.Is(err, want) || errors.Is(err, sdk.ErrUnknownOutcome) == errors.Is(err, sdk.ErrUnavailable) {
				t.Errorf("%d values: got %v, want only %v", len(values), err, want)
			}
		}
	})
}
