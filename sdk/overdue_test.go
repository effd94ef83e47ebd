package sdk

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/testutil/must"
)

// A trio is a site of three members that can be slow, and a client that is connected to the first.
type trio struct {
	*site
	*Client
	work    atomic.Int64 // how long a member works on a call
	latency atomic.Int64 // how long the client's data travels
	checks  atomic.Int64 // the health checks sent
}

func newTrio(t *testing.T, endpoints int, stable, agent bool) *trio {
	s := &trio{site: &site{balancer: newBalancer(t), route: func(i int) int { return i }}}
	for i, b := range s.backends {
		header := &pb.ResponseHeader{MemberId: uint64(i + 1), Revision: int64(i)}
		b.get = func(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
			return &pb.RangeResponse{Header: header}, wait(ctx, time.Duration(s.work.Load()), nil)
		}
		b.put = func(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
			return &pb.PutResponse{Header: header}, wait(ctx, time.Duration(s.work.Load()), nil)
		}
	}

	s.Client = s.client(t, endpoints, stable, agent)
	s.conn.cfg.Dial = s.dialLate
	s.conn.cfg.Internal.Dial = []grpc.DialOption{grpc.WithUnaryInterceptor(s.countChecks)}
	must.Get(s.Put(t.Context(), "k", nil))
	time.Sleep(time.Minute)
	s.sockets.Store(0)
	return s
}

func (s *trio) countChecks(
	ctx context.Context, method string, args, reply any,
	cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if method == healthCheck {
		s.checks.Add(1)
	}
	return invoke(ctx, method, args, reply, cc, opts...)
}

// dialLate returns a connection that delivers each write after the latency.
func (s *trio) dialLate(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := s.dial(ctx, addr)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	late := &lateConn{conn, s, make(chan func(context.Context), 1000), cancel}
	go func() {
		for ctx.Err() == nil {
			select {
			case deliver := <-late.queue:
				deliver(ctx)
			case <-ctx.Done():
			}
		}
	}()
	return late, nil
}

type lateConn struct {
	net.Conn
	trio   *trio
	queue  chan func(context.Context)
	cancel context.CancelFunc
}

func (c *lateConn) Write(p []byte) (int, error) {
	data, due := bytes.Clone(p), time.Now().Add(time.Duration(c.trio.latency.Load()))
	c.queue <- func(ctx context.Context) {
		if wait(ctx, time.Until(due), nil) == nil {
			_, _ = c.Conn.Write(data)
		}
	}
	return len(p), nil
}

func (c *lateConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

// read returns the index of the member that has answered a read, and the time that it took.
func (s *trio) read(t *testing.T) (member int64, took time.Duration) {
	t.Helper()
	began := time.Now()
	r, err := s.Get(t.Context(), "k")
	if err != nil {
		t.Errorf("read: %v", err)
	}
	return r.Header.Revision, time.Since(began)
}

func TestReadsLeaveASilentMemberWithinASecond(t *testing.T) {
	for _, stable := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newTrio(t, 3, stable, false)
			s.backends[0].freeze()

			var reads sync.WaitGroup
			for range 200 {
				reads.Go(func() {
					if member, took := s.read(t); member != 1 || took >= time.Second {
						t.Errorf("member %d answered after %v; want 1 within a second", member, took)
					}
				})
				time.Sleep(10 * time.Millisecond)
			}
			reads.Wait()
			if n, checks := s.sockets.Load(), s.checks.Load(); n != 1 || checks > 6 {
				t.Errorf("got %d handshakes and %d health checks; want 1 and at most 6", n, checks)
			}

			s.backends[1].freeze()
			if member, took := s.read(t); member != 2 || took >= time.Second {
				t.Errorf("second failure: member %d answered after %v; want 2 within a second", member, took)
			}
		})
	}
}

func TestReadLeavesAMemberThatFreezesAfterAHealthCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTrio(t, 3, false, false)
		s.work.Store(int64(time.Minute))
		time.AfterFunc(time.Second, func() { s.backends[0].freeze(); s.work.Store(0) })
		if member, took := s.read(t); member != 1 || took >= 2*time.Second {
			t.Errorf("member %d answered after %v; want 1 within 2s", member, took)
		}
	})
}

func TestReadPassesAStoppedMemberWhenItLeavesASilentOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTrio(t, 3, false, false)
		s.backends[0].freeze()
		s.backends[1].stop()
		if member, took := s.read(t); member != 2 || took >= time.Second {
			t.Errorf("member %d answered after %v; want 2 within a second", member, took)
		}
	})
}

func TestReadThatStallsEachMemberIsRepeatedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTrio(t, 3, false, false)
		var executed atomic.Int64
		for _, b := range s.backends {
			b.get = func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
				executed.Add(1)
				time.AfterFunc(time.Second, b.freeze())
				return &pb.RangeResponse{}, nil
			}
		}

		s.read(t)
		if n := executed.Load(); n != 2 {
			t.Errorf("the read was executed %d times; want 2", n)
		}
	})
}

func TestWritesStayAtASilentMemberWhileNewCallsLeave(t *testing.T) {
	for _, stable := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newTrio(t, 3, stable, false)
			time.AfterFunc(1500*time.Millisecond, s.backends[0].freeze())

			var writes sync.WaitGroup
			defer writes.Wait()
			for _, ctx := range []context.Context{t.Context(), clientinfo.Background(t.Context(), time.Minute)} {
				writes.Go(func() {
					if r, err := s.Put(ctx, "k", nil); err != nil || r.Header.Revision != 0 {
						t.Errorf("write in flight: got member %d, error %v; want 0", r.Header.Revision, err)
					}
				})
			}

			time.Sleep(time.Second)
			if r, err := s.Put(t.Context(), "k", nil); err != nil || r.Header.Revision != 1 {
				t.Errorf("new write: got member %d, error %v; want 1", r.Header.Revision, err)
			}
		})
	}
}

// A large range, or a follower that waits for a frozen leader, is slow while health checks are not.
func TestReadsStayAtAMemberThatIsSlowOrFar(t *testing.T) {
	for _, c := range []struct {
		work, latency time.Duration
		checks        int64 // for each read
		handshakes    int64 // in a minute
	}{
		{work: 2 * time.Second, checks: 5},
		{latency: 300 * time.Millisecond},
		{work: 2 * time.Second, latency: 300 * time.Millisecond, checks: 4},
		{latency: time.Second, checks: 1, handshakes: 3},
		{latency: 2 * time.Second, checks: 1, handshakes: 3},
	} {
		t.Run(fmt.Sprintf("work=%v,latency=%v", c.work, c.latency), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newTrio(t, 3, false, false)
				s.work.Store(int64(c.work))
				s.latency.Store(int64(c.latency))

				var reads int64
				for began := time.Now(); time.Since(began) < time.Minute; reads++ {
					if member, took := s.read(t); member != 0 || took != c.work+c.latency {
						t.Fatalf("member %d answered after %v; want 0 after %v", member, took, c.work+c.latency)
					}
				}
				if n, checks := s.sockets.Load(), s.checks.Load(); n > c.handshakes || checks > c.checks*reads {
					t.Errorf("got %d handshakes and %d health checks; want at most %d and %d",
						n, checks, c.handshakes, c.checks*reads)
				}
			})
		})
	}
}

// A client cannot tell its own pause from that of all members.
func TestPauseOfAllMembersCostsAWaitingReadOneHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTrio(t, 3, false, false)
		for _, b := range s.backends {
			time.AfterFunc(2900*time.Millisecond, b.freeze()) // ends before a ping times out
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must.Get(s.Get(ctx, "k"))
		if n := s.sockets.Load(); n > 1 {
			t.Errorf("got %d handshakes; want at most 1", n)
		}

		time.Sleep(handshakeWindow)
		s.backends[0].freeze()
		if _, took := s.read(t); took >= time.Second {
			t.Errorf("a later failure took %v; want less than a second", took)
		}
	})
}

func TestSomeCallsCauseNoHealthCheck(t *testing.T) {
	for name, c := range map[string]struct {
		endpoints int
		agent     bool
		method    string
	}{
		"sole endpoint": {1, false, pb.KV_Range_FullMethodName},
		"agent":         {3, true, pb.KV_Range_FullMethodName},
		"lock service":  {3, false, "/v3lockpb.Lock/Lock"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newTrio(t, c.endpoints, false, c.agent)
			time.AfterFunc(2*time.Second, s.backends[0].freeze())
			_ = s.conn.Invoke(t.Context(), c.method, &pb.RangeRequest{Key: []byte("k")}, new(emptypb.Empty))
			if n, checks := s.sockets.Load(), s.checks.Load(); n != 0 || checks != 0 {
				t.Errorf("%s: got %d handshakes and %d health checks; want none", name, n, checks)
			}
		})
	}
}
