package v3rpc

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/musterhq/muster/core/access"
)

func TestTapRejectsWritesWhenOverloaded(t *testing.T) {
	m, err := newMetrics(nil, false)
	if err != nil {
		t.Fatal(err)
	}
	methods := map[string]*method{}
	for _, row := range access.Methods() {
		r := m.resolve(row)
		methods[r.full] = r
	}
	free := 2
	a := newAdmission(func() (int, int) { return free, 10 }, methods)
	try := func(method string) error {
		_, err := a.tap(t.Context(), &tap.Info{FullMethodName: method})
		return err
	}
	for range 2 {
		if err := try(pb.KV_Put_FullMethodName); err != nil {
			t.Fatalf("refused despite free capacity: %v", err)
		}
	}
	// Two calls have been admitted, but their handlers have not started.
	for _, method := range []string{pb.KV_Put_FullMethodName, pb.KV_Txn_FullMethodName, pb.KV_DeleteRange_FullMethodName} {
		if err := try(method); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("%s: %v; want too many requests", method, err)
		}
	}
	for _, method := range []string{
		pb.Lease_LeaseKeepAlive_FullMethodName, pb.Lease_LeaseRevoke_FullMethodName, pb.KV_Range_FullMethodName,
		pb.Watch_Watch_FullMethodName, pb.Maintenance_Status_FullMethodName, pb.KV_Compact_FullMethodName,
	} {
		if err := try(method); err != nil {
			t.Errorf("%s: %v; want it admitted", method, err)
		}
	}
	// Two calls were admitted. Start the handler of the first. The second never starts, as if its
	// client had disconnected.
	a.begin(pb.KV_Put_FullMethodName)
	free = 1
	if try(pb.KV_Put_FullMethodName) == nil {
		t.Error("admitted a write although a pending call has the last free capacity")
	}
	a.reconcile()
	if try(pb.KV_Put_FullMethodName) == nil {
		t.Error("settled while the member was busy")
	}
	free = 9
	a.reconcile()
	if a.pending() != 0 {
		t.Errorf("%d are still coming after a quiet time", a.pending())
	}
}

// turnstileListener passes its connections through a Turnstile.
type turnstileListener struct {
	net.Listener
	turns *access.Turnstile
}

func (l turnstileListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.turns.Conn(c, access.Client{}), nil
}

// When gRPC calls admission.tap, the context that it passes must let that method find the client's
// connection.
func TestTapRejectionThrottlesConnection(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	refused := make(chan bool, 1)
	s := grpc.NewServer(grpc.InTapHandle(func(ctx context.Context, _ *tap.Info) (context.Context, error) {
		noteRefusal(ctx)
		p, _ := peer.FromContext(ctx)
		_, ok := p.Addr.(origin)
		refused <- ok
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}))
	served := make(chan error, 1)
	go func() { served <- s.Serve(clientListener{turnstileListener{lis, access.NewTurnstile()}, 1}) }()
	cc, err := grpc.NewClient(lis.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range 3 {
		err := cc.Invoke(ctx, pb.KV_Put_FullMethodName, &pb.PutRequest{}, &pb.PutResponse{})
		if status.Code(err) != codes.ResourceExhausted || !<-refused {
			t.Errorf("%v; want a refusal that its connection knows of", err)
		}
	}
	cc.Close()
	s.Stop()
	if err := <-served; err != nil {
		t.Error(err)
	}
}
