package pulse_test

import (
	"context"
	"maps"
	"net"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// A client counts the requests that it sends. It reaches one member by two endpoints.
type client struct {
	*sdk.Client
	tracker *pulse.Tracker
	// old hides the client's requests for beats and audits, as a proxy or etcd does.
	old bool
	// cut makes the connections discard what they receive.
	cut atomic.Bool
	// slow delays beats and unary calls other than health checks, as an overloaded member does.
	slow atomic.Bool
	// deaf discards the responses to renewals.
	deaf atomic.Bool
	// renewalStreams counts the LeaseKeepAlive streams that it has opened.
	renewalStreams atomic.Int64

	mu   sync.Mutex
	sent map[string]int
}

func connect(t *testing.T, m *membertest.Member, user string, old bool) *client {
	c := &client{old: old, sent: map[string]int{}}
	cfg := sdk.Config{Endpoints: []string{"a:1", "b:1"}, Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := m.Dial(ctx, addr)
		return cuttable{conn, &c.cut}, err
	}}
	if user != "" {
		cfg.Username, cfg.Password = user, membertest.Password
	}
	cfg.Internal.Dial = []grpc.DialOption{grpc.WithChainUnaryInterceptor(c.unary), grpc.WithChainStreamInterceptor(c.stream)}
	c.Client = must.Have(sdk.Open(t.Context(), cfg))(t)
	t.Cleanup(func() { c.Close() })
	c.tracker = pulse.Of(c.Conn())
	c.tracker.SetPatient()
	return c
}

type cuttable struct {
	net.Conn
	cut *atomic.Bool
}

func (c cuttable) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.cut.Load() {
			return n, err
		}
	}
}

func (c *client) count(method string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent[path.Base(method)]++
}

func (c *client) unary(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	c.count(method)
	if c.slow.Load() && path.Base(method) != "Check" {
		<-ctx.Done()
	}
	return next(ctx, method, req, reply, cc, opts...)
}

func (c *client) stream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	md, _ := metadata.FromOutgoingContext(ctx)
	if c.old {
		delete(md, pulse.Key)
		delete(md, pulse.AuditKey)
		ctx = metadata.NewOutgoingContext(ctx, md)
	}
	if path.Base(method) == "LeaseKeepAlive" {
		c.renewalStreams.Add(1)
	}
	s, err := next(ctx, desc, cc, method, opts...)
	return countedStream{s, func() { c.count(method) }, &c.slow, &c.deaf}, err
}

type countedStream struct {
	grpc.ClientStream
	count      func()
	slow, deaf *atomic.Bool
}

func (s countedStream) RecvMsg(m any) error {
	for {
		err := s.ClientStream.RecvMsg(m)
		if _, ok := m.(*pb.LeaseKeepAliveResponse); ok && s.deaf.Load() {
			<-s.Context().Done()
			return status.FromContextError(context.DeadlineExceeded).Err()
		}
		if r, ok := m.(*pb.WatchResponse); err != nil || !ok || !s.slow.Load() || r.WatchId != pulse.BeatID {
			return err
		}
	}
}

func (s countedStream) SendMsg(m any) error {
	s.count()
	return s.ClientStream.SendMsg(m)
}

// during returns the numbers of requests that the client sends in the next d, by method.
func (c *client) during(d time.Duration) map[string]int {
	c.mu.Lock()
	clear(c.sent)
	c.mu.Unlock()
	time.Sleep(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.sent)
}

func (c *client) cache(t *testing.T, prefix string) *cache.Cache {
	keys := must.Have(cache.Open(t.Context(), cache.Config{Client: c.Client, Prefix: prefix}))(t)
	t.Cleanup(func() { keys.Close() })
	if _, err := keys.Wait(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	return keys
}

// background runs f until the test ends.
func background(t *testing.T, f func(context.Context)) {
	var wg sync.WaitGroup
	wg.Go(func() { f(t.Context()) })
	t.Cleanup(wg.Wait)
}
