package grpcbudget

import (
	"context"
	"crypto/rand"
	"net"
	"sync"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/internal/limit/budget"
)

func TestCompressedRequestsCountAtTheirUncompressedSize(t *testing.T) {
	const large, calls = 256 << 10, 6
	for name, c := range map[string]struct {
		size, random int
		used         int64
		waiting      int
		code         codes.Code
	}{
		"small":             {size: budget.Small},
		"small on the wire": {size: large, used: 2 * copies * large, waiting: calls - 2},
		"large on the wire": {size: large, random: 2 * budget.Small, used: 2 * copies * large, waiting: calls - 2},
		"too large":         {size: 2 * large, code: codes.ResourceExhausted},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b, release := budget.New(3<<20), make(chan struct{})
				r := Receiver{
					Budget: b, Codec: rawCodec{}, MaxBytes: large + 1000,
					Account: func(context.Context) string { return "a" }, Exhausted: status.Error(codes.Aborted, "no room"),
				}
				conn := dialHandler(t, func(_ any, ss grpc.ServerStream) error {
					hold, err := r.Receive(ss.Context(), nil, true)
					if err != nil {
						return err
					}
					defer hold.Close()
					<-release
					return ss.SendMsg(mem.BufferSlice{})
				})
				body := make(mem.SliceBuffer, c.size)
				rand.Read(body[:c.random])
				var clients sync.WaitGroup
				for range calls {
					clients.Go(func() {
						err := conn.Invoke(t.Context(), "/s/m", mem.BufferSlice{body}, nil, grpc.ForceCodecV2(rawCodec{}), grpc.UseCompressor(gzip.Name))
						if status.Code(err) != c.code {
							t.Errorf("got %v, want %v", err, c.code)
						}
					})
					synctest.Wait()
				}
				if s := b.Inbound().Stats(); s.Used != c.used || s.Waiting != c.waiting {
					t.Errorf("stats %+v, want %d bytes used and %d waiting", s, c.used, c.waiting)
				}
				close(release)
				clients.Wait()
				if s := b.Inbound().Stats(); s.Used != 0 {
					t.Errorf("after the calls: %+v", s)
				}
			})
		})
	}
}

func dialHandler(t *testing.T, handle grpc.StreamHandler) *grpc.ClientConn {
	s := grpc.NewServer(grpc.ForceServerCodecV2(rawCodec{}), grpc.UnknownServiceHandler(handle))
	lis := bufconn.Listen(64 << 10)
	go func() { _ = s.Serve(Listener{lis}) }()
	t.Cleanup(s.Stop)
	conn, err := grpc.NewClient("passthrough:///server", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return lis.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}
