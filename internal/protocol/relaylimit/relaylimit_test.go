package relaylimit

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

const large = 100_000

// rig is a test fixture with a server and a client. The client uses this package's limits. The key
// in each request specifies the size of the reply.
type rig struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	budget *budget.Budget
	conn   *grpc.ClientConn
	calls  atomic.Int32
}

func run(t *testing.T, test func(*testing.T, *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r, l, s := &rig{budget: budget.New(3 << 20)}, bufconn.Listen(1<<20), grpc.NewServer()
		pb.RegisterKVServer(s, r)
		pb.RegisterWatchServer(s, r)
		go func() { _ = s.Serve(l) }()
		defer s.Stop()
		var err error
		r.conn, err = grpc.NewClient("passthrough:///member", append(DialOptions(r.budget), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))...)
		if err != nil {
			t.Fatal(err)
		}
		defer r.conn.Close()
		test(t, r)
	})
}

func (r *rig) value(key []byte) *mvccpb.KeyValue {
	r.calls.Add(1)
	size, _ := strconv.Atoi(string(key))
	return &mvccpb.KeyValue{Value: make([]byte, size)}
}

func (r *rig) Range(_ context.Context, q *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{r.value(q.Key)}}, nil
}

func (r *rig) Put(ctx context.Context, q *pb.PutRequest) (*pb.PutResponse, error) {
	reply := &pb.PutResponse{PrevKv: r.value(q.Key)}
	grpcbudget.AnnounceReply(ctx, proto.Size(reply))
	return reply, nil
}

func (r *rig) Watch(s pb.Watch_WatchServer) error {
	return s.Send(&pb.WatchResponse{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Value: make([]byte, large)}}}})
}

func (r *rig) get(ctx context.Context, size int) error {
	_, err := pb.NewKVClient(r.conn).Range(ctx, &pb.RangeRequest{Key: []byte(strconv.Itoa(size))})
	return err
}

// fill uses up the budget by charging it to the account "heavy".
func (r *rig) fill() (empty func()) {
	a, b := r.budget.Open("heavy", nil), r.budget.Open("heavy", nil)
	a.Charge(1 << 20)
	b.Charge(1 << 20)
	return func() {
		a.Close()
		b.Close()
	}
}

func TestReadReservesMemoryForLargeReplies(t *testing.T) {
	for name, c := range map[string]struct {
		size           int
		full, reserves bool
		calls          int32
	}{
		"small in a full budget":   {100, true, false, 1},
		"large in a full budget":   {large, true, true, 2},
		"large in an empty budget": {large, false, false, 1},
		"huge in an empty budget":  {10 * large, false, true, 2},
	} {
		run(t, func(t *testing.T, r *rig) {
			if c.full {
				defer r.fill()()
			}
			reserved := 0
			err := Read(t.Context(), func(n int) error { reserved += n; return nil }, func(ctx context.Context) error { return r.get(ctx, c.size) })
			if err != nil || r.calls.Load() != c.calls || c.reserves && reserved < c.size || !c.reserves && reserved > 0 {
				t.Errorf("%s: %d calls, %d bytes reserved, error %v", name, r.calls.Load(), reserved, err)
			}
		})
	}
}

func TestOnlyLargeReadsOfAFullAccountAreRefused(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		empty, heavy := r.fill(), ForClient(t.Context(), r.budget, "heavy")
		if err := r.get(heavy, large); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
			t.Errorf("a large read: %v", err)
		}
		if err := errors.Join(r.get(heavy, 100), r.get(ForClient(t.Context(), r.budget, "light"), large), r.get(t.Context(), large)); err != nil {
			t.Error(err)
		}
		empty()
		if r.budget.Stats().Used != 0 {
			t.Errorf("memory was not released: %+v", r.budget.Stats())
		}
	})
}

func TestWriteLearnsTheSizeFirstAndRunsOnce(t *testing.T) {
	for _, want := range []error{nil, errors.New("no room")} {
		run(t, func(t *testing.T, r *rig) {
			announced := 0
			ctx := Write(t.Context(), pb.KV_Put_FullMethodName, func(size int) error { announced = size; return want })
			var to peer.Peer
			reply, err := pb.NewKVClient(r.conn).Put(ctx, &pb.PutRequest{Key: []byte(strconv.Itoa(large))}, grpc.Peer(&to))
			if !errors.Is(err, want) || announced < large || err == nil && proto.Size(reply) != announced {
				t.Errorf("got %d of %d bytes and %v, want %v", proto.Size(reply), announced, err, want)
			}
			if r.calls.Load() != 1 || to.Addr == nil {
				t.Errorf("the write ran %d times, at %v", r.calls.Load(), to.Addr)
			}
		})
	}
}

func TestWatchesBeyondTheFirstFewReserveForEachLargeEvent(t *testing.T) {
	run(t, func(t *testing.T, r *rig) {
		receive := func(ctx context.Context) (pb.Watch_WatchClient, error) {
			w, err := pb.NewWatchClient(r.conn).Watch(ctx)
			if err == nil {
				_, err = w.Recv()
			}
			return w, err
		}
		ctx := ForClient(t.Context(), r.budget, "user")
		if _, err := receive(SmallOnly(ctx)); !Rejected(err) {
			t.Fatalf("with SmallOnly: %v", err)
		}
		for range unlimitedWatches {
			if _, err := receive(ctx); err != nil {
				t.Fatal(err)
			}
		}
		_, err := receive(ctx)
		if !Rejected(err) {
			t.Fatalf("a further watch: %v", err)
		}
		granted := clientinfo.Resume(ctx, err)
		if used := r.budget.Stats().Used; used < large {
			t.Fatalf("%d bytes are reserved", used)
		}
		w, err := receive(granted)
		if err != nil || r.budget.Stats().Used != 0 {
			t.Fatalf("with free memory: %v, %+v", err, r.budget.Stats())
		}
		if _, err := w.Recv(); err == nil || clientinfo.Resume(ctx, err) != ctx {
			t.Errorf("the watch does not return to the small limit after %v", err)
		}
	})
}
