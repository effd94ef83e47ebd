package harness

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// RequireEvents reads len(want) events and compares them with want. An event is written as
// "+key=value" or "-key", optionally followed by "(previous)".
func RequireEvents(t *testing.T, ch clientv3.WatchChan, prefix string, want ...string) {
	t.Helper()
	var got []string
	ctx := Within(t, WaitTimeout)
	for len(got) < len(want) {
		select {
		case r, ok := <-ch:
			if !ok || r.Err() != nil {
				t.Fatalf("the watch ended (%v) after %q, want %q", r.Err(), got, want)
			}
			for _, e := range r.Events {
				got = append(got, EventText(e, prefix))
			}
		case <-ctx.Done():
			t.Fatalf("the watch delivered only %q, want %q", got, want)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the watch delivered %q, want %q", got, want)
	}
}

// EventText returns "+key=value" for a put and "-key" for a deletion, without the key's prefix.
func EventText(e *clientv3.Event, prefix string) string {
	s := "+" + strings.TrimPrefix(string(e.Kv.Key), prefix) + "=" + string(e.Kv.Value)
	if e.Type == clientv3.EventTypeDelete {
		s = "-" + strings.TrimPrefix(string(e.Kv.Key), prefix)
	}
	if e.PrevKv != nil {
		s += "(" + string(e.PrevKv.Value) + ")"
	}
	return s
}

// WatchContext returns a context that is canceled when the test ends.
func WatchContext(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(t.Context()))
	t.Cleanup(cancel)
	return ctx
}

// Connect returns an official etcd client for the endpoints.
func Connect(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	cfg := clientv3.Config{
		Endpoints: endpoints, DialTimeout: WaitTimeout, BackoffWaitBetween: 10 * time.Millisecond,
		DialOptions: []grpc.DialOption{cluster.FastReconnect},
	}
	if e, ok := RootLoginFor(endpoints[0]); ok {
		e.configure(t, &cfg)
	}
	cl, err := clientv3.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cl.Close() })
	return cl
}

// WithDialer returns the options that make a gRPC client connect through dial.
func WithDialer(dial func(context.Context, string) (net.Conn, error)) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithContextDialer(dial)}
}

// Put writes a key, and fails the test on an error.
func Put(t *testing.T, cl *clientv3.Client, key, value string, opts ...clientv3.OpOption) *clientv3.PutResponse {
	t.Helper()
	r, err := cl.Put(Within(t, WaitTimeout), key, value, opts...)
	if err != nil {
		t.Fatalf("put %s: %v", key, err)
	}
	return r
}

// Get reads a key, and fails the test on an error.
func Get(t *testing.T, cl *clientv3.Client, key string, opts ...clientv3.OpOption) *clientv3.GetResponse {
	t.Helper()
	r, err := cl.Get(Within(t, WaitTimeout), key, opts...)
	if err != nil {
		t.Fatalf("get %s: %v", key, err)
	}
	return r
}

// NewSession returns a session of etcd's client, with a TTL of 10 seconds.
func NewSession(t *testing.T, cl *clientv3.Client) *concurrency.Session {
	t.Helper()
	s, err := concurrency.NewSession(cl, concurrency.WithTTL(10))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}
