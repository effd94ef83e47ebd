package authcache_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// connectAgent logs in as the user agent. It counts the client's calls, and its messages on streams.
func connectAgent(t *testing.T, m *membertest.Member, sent *atomic.Int64) *sdk.Client {
	unary := func(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn,
		next grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		sent.Add(1)
		return next(ctx, method, request, reply, cc, opts...)
	}
	stream := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		next grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := next(ctx, desc, cc, method, opts...)
		return countedStream{s, sent}, err
	}

	cfg := sdk.Config{Endpoints: []string{"a:1", "b:1"}, Dial: m.Dial, Username: "agent", Password: membertest.Password}
	cfg.Internal.Dial = []grpc.DialOption{grpc.WithUnaryInterceptor(unary), grpc.WithStreamInterceptor(stream)}
	c, err := sdk.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	pulse.Of(c.Conn()).SetPatient()
	return c
}

type countedStream struct {
	grpc.ClientStream
	sent *atomic.Int64
}

func (s countedStream) SendMsg(m any) error {
	s.sent.Add(1)
	return s.ClientStream.SendMsg(m)
}

func TestARevokedCallerSeesNoLaterWriteAlthoughNothingIsPolled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		root := m.EnableAuth(t, "agent", "app")
		membertest.Grant(t, root, "agent", authpb.Permission_READ, "a/")
		membertest.Grant(t, root, "app", authpb.Permission_READ, "a/")
		var sent atomic.Int64
		c, app := connectAgent(t, m, &sent), m.Login(t, "app")
		keys, err := cache.Open(t.Context(), cache.Config{Client: c, Prefix: "a/"})
		if err != nil {
			t.Fatal(err)
		}
		defer keys.Close()
		if _, err := keys.Wait(t.Context(), 0); err != nil {
			t.Fatal(err)
		}

		permits := authcache.New(authcache.Config{
			Logger:  slog.New(slog.DiscardHandler),
			History: func() historyid.ID { id, _ := historyid.Parse(c.History()); return id },
			Version: func() int64 { return keys.View().Rev() },
			Pushed:  authcache.Pushed(pulse.Of(c.Conn())),
			AuthStatus: func(ctx context.Context) (*pb.AuthStatusResponse, error) {
				return pb.NewAuthClient(c.Conn()).AuthStatus(ctx, &pb.AuthStatusRequest{})
			},
		})
		var running sync.WaitGroup
		running.Go(func() { permits.Run(t.Context()) })
		t.Cleanup(running.Wait)

		ask := func(ctx context.Context, q authcache.Question) error {
			_, err := app.Get(ctx, q.Key)
			return err
		}
		caller := &authcache.Caller{Name: "app", Configured: true, Ask: ask}
		writeAndCheck := func() error {
			put, err := root.Put(t.Context(), "a/k", nil)
			if err == nil {
				_, err = keys.Wait(t.Context(), put.Header.Revision)
			}
			if err != nil {
				t.Fatal(err)
			}
			return permits.Check(t.Context(), caller, authcache.Question{Key: "a/"})
		}
		for i := range 20 {
			if i == 8 {
				sent.Store(0) // the first beat has arrived
			}
			if err := writeAndCheck(); err != nil {
				t.Fatal(err)
			}
			retry.Sleep(t.Context(), time.Second)
		}
		if n := sent.Load(); n > 0 {
			t.Errorf("the agent sent %d requests", n)
		}

		revoke := &pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("a/"), RangeEnd: []byte("a0")}
		if _, err := pb.NewAuthClient(root.Conn()).RoleRevokePermission(t.Context(), revoke); err != nil {
			t.Fatal(err)
		}
		if err := writeAndCheck(); !errors.Is(err, sdk.ErrPermissionDenied) {
			t.Errorf("after the revocation: got %v", err)
		}
	})
}
