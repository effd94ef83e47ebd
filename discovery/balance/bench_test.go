package balance_test

import (
	"fmt"
	"net"
	"net/http"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk/mustertest"
)

// BenchmarkCall measures a call to one of ten instances. The HTTP figures cover only the balancer.
// Those for gRPC include the client and the server.
func BenchmarkCall(b *testing.B) {
	c := mustertest.Start(b, 1).Client()
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	defer server.Stop()
	for i := range 10 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			b.Fatal(err)
		}
		go server.Serve(l)
		at := registry.Endpoint{Addr: "127.0.0.1", Port: uint32(l.Addr().(*net.TCPAddr).Port)}
		in := registry.Instance{Svc: "web", ID: fmt.Sprint("i", i), Endpoints: []registry.Endpoint{at}}
		reg := registry.New(registry.Config{Store: c})
		if err := reg.Register(b.Context(), 0, registry.Registration{Instance: in}); err != nil {
			b.Fatal(err)
		}
	}

	ctx := balance.WithKey(b.Context(), "key")
	for _, policy := range registry.LBPolicies {
		lb, err := balance.Open(ctx, balance.Config{Client: c, Policy: policy})
		if err != nil {
			b.Fatal(err)
		}
		defer lb.Close()
		conn, err := grpc.NewClient("muster:///web",
			append(lb.GRPC(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()

		ok := &http.Response{StatusCode: http.StatusOK}
		web := lb.Transport(roundTripFunc(func(*http.Request) (*http.Response, error) { return ok, nil }))
		r, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://web.svc.muster.internal", nil)
		b.Run(policy+"/http", measure(func() error {
			_, err := web.RoundTrip(r)
			return err
		}))
		b.Run(policy+"/grpc", measure(func() error {
			_, err := healthpb.NewHealthClient(conn).Check(ctx, nil)
			return err
		}))
	}
}

func measure(call func() error) func(*testing.B) {
	return func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if err := call(); err != nil {
				b.Fatal(err)
			}
		}
	}
}
