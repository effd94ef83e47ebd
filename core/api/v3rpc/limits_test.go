package v3rpc

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	testBudget = 6 << 20 // leaves 4 MiB for replies
	testData   = 1 << 20 // bytes stored under the prefix "a/"
)

// budgetFixture is a server with a small budget, in a synctest bubble. Its client's streams stall
// unless the test reads them.
type budgetFixture struct {
	*authFixture
	budget *budget.Budget
}

func newBudgetFixture(t *testing.T) budgetFixture {
	n, b := newFakeNode(t, machine.Config{}), budget.New(testBudget)
	conn, s := serve(t, n, func(c *Config) { c.Budget = b }, grpc.WithInitialWindowSize(64<<10), grpc.WithInitialConnWindowSize(1<<20),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	c := budgetFixture{&authFixture{t, conn, pb.NewAuthClient(conn), pb.NewKVClient(conn), n, s}, b}
	mustCall(t, pb.NewLeaseClient(conn).LeaseGrant, t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 600})
	for i := range 4 {
		c.put(fmt.Sprint("a/", i), testData/4)
		mustCall(t, c.kv.Put, t.Context(), &pb.PutRequest{Key: bytes.Repeat([]byte{'l' + byte(i)}, 100<<10), Lease: 1})
	}
	t.Cleanup(func() { <-time.After(time.Minute) }) // let the stream reset timers fire
	return c
}

func (c budgetFixture) put(key string, size int) {
	c.Helper()
	mustCall(c.T, c.kv.Put, c.Context(), &pb.PutRequest{Key: []byte(key), Value: make([]byte, size)})
}

// stall makes a call and does not read its reply.
func (c budgetFixture) stall(ctx context.Context, method string, request proto.Message, opts ...grpc.CallOption) grpc.ClientStream {
	c.Helper()
	s, err := c.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb."+method, opts...)
	if err == nil {
		err = s.SendMsg(request)
	}
	if err != nil {
		c.Fatal(err)
	}
	return s
}

func (c budgetFixture) expectEmpty() {
	c.Helper()
	synctest.Wait()
	if out, in := c.budget.Stats(), c.budget.Inbound().Stats(); out.Used+in.Used != 0 || out.Waiting+in.Waiting != 0 {
		c.Errorf("the budget is not empty: %+v, inbound %+v", out, in)
	}
}

func allData() *pb.RangeRequest { return &pb.RangeRequest{Key: []byte("a/"), RangeEnd: []byte("a0")} }

func readsOfAllData(n int) []*pb.RequestOp {
	return slices.Repeat([]*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: allData()}}}, n)
}

func watchAllData(from int64) *pb.WatchRequest {
	create := &pb.WatchCreateRequest{Key: []byte("a/"), RangeEnd: []byte("a0"), StartRevision: from}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

func TestStalledStreamsStayWithinTheBudgetAndSpareTheirConnection(t *testing.T) {
	write := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("w")}}}
	for name, call := range map[string]struct {
		method  string
		request proto.Message
	}{
		"range":        {"KV/Range", allData()},
		"range stream": {"KV/RangeStream", allData()},
		"reading txn":  {"KV/Txn", &pb.TxnRequest{Success: readsOfAllData(2)}},
		"writing txn":  {"KV/Txn", &pb.TxnRequest{Success: append(readsOfAllData(2), write)}},
		"put":          {"KV/Put", &pb.PutRequest{Key: []byte("a/0"), IgnoreValue: true, PrevKv: true}},
		"watch":        {"Watch/Watch", watchAllData(1)},
		"snapshot":     {"Maintenance/Snapshot", &pb.SnapshotRequest{}},
		"lease keys":   {"Lease/LeaseTimeToLive", &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBudgetFixture(t)
				bystander := openWatch(t, c.conn)
				bystander.create(&pb.WatchCreateRequest{Key: []byte("b")})
				<-bystander.responses
				leaves := make([]context.CancelFunc, 30)
				for i := range leaves {
					ctx, leave := context.WithCancel(t.Context())
					leaves[i] = leave
					c.stall(ctx, call.method, call.request)
					synctest.Wait()
				}
				if s := c.budget.Stats(); s.Used < s.Limit || s.Used > 2*s.Limit || s.Waiting == 0 {
					t.Errorf("the budget should be just full: %+v", s)
				}
				began := time.Now()
				c.put("b", 10)
				mustCall(t, c.kv.Range, t.Context(), &pb.RangeRequest{Key: []byte("b")})
				if waited := time.Since(began); waited > 0 {
					t.Errorf("small calls waited for %v", waited)
				}
				<-time.After(budget.MaxWait)
				if s := c.budget.Stats(); s.Reclaimed == 0 {
					t.Errorf("no stream was ended: %+v", s)
				}
				if r := <-bystander.responses; len(r.GetEvents()) != 1 {
					t.Errorf("another stream of the connection got %v", r)
				}
				c.put("b", 10)
				if r := <-bystander.responses; len(r.GetEvents()) != 1 {
					t.Errorf("after the resets, another stream of the connection got %v", r)
				}
				// Leave one at a time, because each departure lets a waiting stream send. If gRPC gets
				// a message while it resets that stream, it drops the message without freeing it,
				// and the charge lasts until the message's deadline.
				for _, leave := range leaves {
					leave()
					synctest.Wait()
				}
				c.expectEmpty()
			})
		})
	}
}

func TestAnUnreadReplyHasADeadline(t *testing.T) {
	for name, opts := range map[string][]grpc.CallOption{"plain": nil, "compressed": {grpc.UseCompressor(gzip.Name)}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBudgetFixture(t)
				s := c.stall(t.Context(), "KV/DeleteRange", &pb.DeleteRangeRequest{Key: []byte("a/"), RangeEnd: []byte("a0"), PrevKv: true}, opts...)
				<-time.After(budget.StallTime - time.Second)
				if s := c.budget.Stats(); s.Used < testData {
					t.Errorf("the reply is not charged: %+v", s)
				}
				<-time.After(time.Second + checkInterval)
				c.expectEmpty()
				if err := s.RecvMsg(new(pb.DeleteRangeResponse)); err == nil || errors.Is(err, io.EOF) {
					t.Errorf("the client received %v", err)
				}
			})
		})
	}
}

func TestAbandonedWriteKeepsReservationUntilApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := budget.New(testBudget)
		n := &slowNode{newFakeNode(t, machine.Config{}), make(chan struct{})}
		conn, _ := serve(t, n.fakeNode, func(c *Config) { c.Node, c.Budget = n, b })
		put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, testData)}
		if _, err := n.fakeNode.Propose(t.Context(), machine.Put, mustMarshal(t, put), "", 0); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: put.Key, PrevKv: true}); err == nil {
			t.Fatal("the write was not delayed")
		}
		conn.Close()
		synctest.Wait()
		pending := b.Stats().Used
		close(n.apply)
		synctest.Wait()
		if after := b.Stats().Used; pending < testData || after != 0 {
			t.Errorf("%d bytes are charged while it is pending, and %d afterwards", pending, after)
		}
	})
}

// slowNode blocks proposals until its "apply" channel is closed.
type slowNode struct {
	*fakeNode
	apply chan struct{}
}

func (n *slowNode) Propose(ctx context.Context, kind machine.Kind, body []byte, user string, authRevision uint64) (machine.Result, error) {
	select {
	case <-n.apply:
		return n.fakeNode.Propose(ctx, kind, body, user, authRevision)
	case <-ctx.Done():
		return machine.Result{}, ctx.Err()
	}
}

// checkInterval is the interval at which deadlines are checked.
const checkInterval = 5 * time.Second

func TestAnotherUserReadsAtOnceBesideStalledStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		for _, name := range []string{"root", "alice"} {
			mustCall(t, c.auth.UserAdd, t.Context(), &pb.AuthUserAddRequest{Name: name, Password: name + "'s"})
			mustCall(t, c.auth.UserGrantRole, t.Context(), &pb.AuthUserGrantRoleRequest{User: name, Role: "root"})
		}
		c.enable()
		heavy, light := c.as("root"), c.as("alice")
		for range 50 {
			c.stall(heavy, "KV/Range", allData())
		}
		synctest.Wait()
		began := time.Now()
		if r := mustCall(t, c.kv.Range, light, allData()); len(r.Kvs) != 4 || time.Since(began) > 0 {
			t.Errorf("%d keys after %v", len(r.Kvs), time.Since(began))
		}
	})
}

func TestRepliesLargerThanBudgetAreServedSequentially(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		errs := make(chan error, 5)
		for range cap(errs) {
			go func() {
				_, err := c.kv.Txn(t.Context(), &pb.TxnRequest{Success: readsOfAllData(testBudget/testData + 1)})
				errs <- err
			}()
		}
		for range cap(errs) {
			if err := <-errs; err != nil {
				t.Error(err)
			}
		}
		c.expectEmpty()
	})
}

func TestAPausedWatcherLosesNothingInAFullBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		paused := c.stall(t.Context(), "Watch/Watch", watchAllData(0))
		synctest.Wait()
		const events = 300
		for range events {
			c.put("a/small", 1000)
			synctest.Wait()
		}
		for range 20 {
			c.stall(t.Context(), "KV/Range", allData())
		}
		<-time.After(10 * time.Minute)
		for got := 0; got < events; {
			r := new(pb.WatchResponse)
			if err := paused.RecvMsg(r); err != nil {
				t.Fatalf("after %d events: %v", got, err)
			}
			got += len(r.Events)
		}
	})
}

func TestAStreamedRangeEndsSomeTimeAfterItsRevisionIsCompacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		for i := range 10 {
			c.put(fmt.Sprint("a/more", i), streamedPart)
		}
		s := c.stall(t.Context(), "KV/RangeStream", allData())
		synctest.Wait()
		r := mustCall(
			t, c.kv.DeleteRange, t.Context(), &pb.DeleteRangeRequest{Key: []byte("a/"), RangeEnd: []byte("a0")},
		)
		mustCall(t, c.kv.Compact, t.Context(), &pb.CompactionRequest{Revision: r.Header.Revision})
		var err error
		for ; err == nil; <-time.After(budget.StallTime / 2) {
			err = s.RecvMsg(new(pb.RangeStreamResponse))
		}
		if !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			t.Errorf("the stream ends with %v", err)
		}
		c.expectEmpty()
	})
}

// rawCalls opens a new connection and starts n calls on it without waiting for the server.
func (c budgetFixture) rawCalls(n int, method string, body []byte, complete bool) (net.Conn, *http2.Framer) {
	c.Helper()
	lis := bufconn.Listen(64 << 10)
	go func() { _ = c.server.Serve(lis) }()
	conn, err := lis.Dial()
	if err != nil {
		c.Fatal(err)
	}
	c.Cleanup(func() { conn.Close() })
	var block bytes.Buffer
	e := hpack.NewEncoder(&block)
	for name, value := range map[string]string{":method": "POST", ":scheme": "http", ":authority": "member", ":path": "/etcdserverpb." + method} {
		_ = e.WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: true})
	}
	_ = e.WriteField(hpack.HeaderField{Name: "content-type", Value: "application/grpc", Sensitive: true})
	f := http2.NewFramer(conn, conn)
	f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	_, err = io.WriteString(conn, http2.ClientPreface)
	err = errors.Join(err, f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}), f.WriteWindowUpdate(0, 1<<30))
	for i := range uint32(n) {
		err = errors.Join(err, f.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, BlockFragment: block.Bytes(), EndHeaders: true}),
			f.WriteData(2*i+1, complete, body))
	}
	if err != nil {
		c.Fatal(err)
	}
	return conn, f
}

func announce(size int) []byte { return binary.BigEndian.AppendUint32([]byte{0}, uint32(size)) }

func TestAConnectionThatIsNotReadIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		request := mustMarshal(t, allData())
		conn, _ := c.rawCalls(10, "KV/Range", append(announce(len(request)), request...), true)
		<-time.After(budget.MaxWait)
		c.expectEmpty()
		if n, _ := io.Copy(io.Discard, conn); n >= testData {
			t.Errorf("the connection has delivered %d bytes", n)
		}
	})
}

func TestHalfSentRequestsStayWithinTheBudget(t *testing.T) {
	for _, method := range []string{"KV/Put", "Auth/Authenticate", "Watch/Watch", "Lease/LeaseKeepAlive"} {
		synctest.Test(t, func(t *testing.T) {
			c := newBudgetFixture(t)
			_, f := c.rawCalls(20, method, announce(500_000), false)
			synctest.Wait()
			if s := c.budget.Inbound().Stats(); s.Used < s.Limit || s.Used > 2*s.Limit || s.Waiting < 15 {
				t.Errorf("%s: the budget should be just full: %+v", method, s)
			}
			for refused := false; !refused; {
				frame, err := f.ReadFrame()
				if err != nil {
					t.Fatal(method, err)
				}
				if h, ok := frame.(*http2.MetaHeadersFrame); ok {
					refused = slices.ContainsFunc(h.Fields, func(f hpack.HeaderField) bool { return f.Value == "etcdserver: too many requests" })
				}
			}
			if s := c.budget.Inbound().Stats(); s.Reclaimed == 0 {
				t.Errorf("%s: no request was ended: %+v", method, s)
			}
		})
	}
}

func TestAKeepAliveStreamThatIsNotReadQueuesFewReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetFixture(t)
		renewed := 0
		c.node.renewing = func(int64) { renewed++ }
		s, err := pb.NewLeaseClient(c.conn).LeaseKeepAlive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		const requests = 5000
		for range requests {
			if err := s.Send(&pb.LeaseKeepAliveRequest{ID: 1}); err != nil {
				t.Fatal(err)
			}
		}
		<-time.After(time.Hour)
		synctest.Wait()
		for i := range requests {
			before := 0
			if i == 0 {
				before = renewed
			}
			r, err := s.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if queued := before - (64<<10)/(5+proto.Size(r)); queued > 200 {
				t.Errorf("%d replies were queued beyond the client's window", queued)
			}
		}
	})
}
