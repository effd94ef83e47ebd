package etcd

import (
	"fmt"
	"net"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"go.etcd.io/etcd/client/v3/ordering"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// The tests in this file cover the helper packages that ship with etcd's client.

func testNamespace(t *testing.T, c *harness.Cluster, cl *clientv3.Client, p string) {
	inside := harness.Connect(t, c.Endpoints()...)
	inside.KV, inside.Watcher, inside.Lease = namespace.NewKV(inside.KV, p), namespace.NewWatcher(inside.Watcher, p), namespace.NewLease(inside.Lease, p)
	created := harness.Put(t, inside, "a", "1").Header.Revision
	harness.Put(t, cl, p+"b", "2")
	harness.RequireEvents(t,
		inside.Watch(harness.WatchContext(t), "", clientv3.WithPrefix(), clientv3.WithRev(created)), "", "+a=1", "+b=2")
	if got := keys(harness.Get(t, inside, "", clientv3.WithFromKey()), ""); got != "ab" {
		t.Errorf("keys inside: %q", got)
	}
	if got := harness.Get(t, cl, p+"a"); len(got.Kvs) != 1 {
		t.Error("outside the namespace, the key does not have the expected prefix")
	}
}

func testNaming(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	service := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(service, health.NewServer())
	go func() { _ = service.Serve(listener) }() // returns when the server is stopped
	defer service.Stop()

	m := harness.Must[endpoints.Manager](t)(endpoints.NewManager(cl, p+"service"))
	updates := harness.Must[endpoints.WatchChannel](t)(m.NewWatchChannel(harness.WatchContext(t)))
	if err := m.AddEndpoint(harness.Within(t, harness.WaitTimeout), p+"service/1",
		endpoints.Endpoint{Addr: listener.Addr().String()}); err != nil {
		t.Fatal(err)
	}
	for u := range updates {
		if len(u) == 0 { // the initial update is empty
			continue
		}
		if u[0].Op != endpoints.Add || u[0].Endpoint.Addr != listener.Addr().String() {
			t.Errorf("unexpected endpoint update %v", u[0])
		}
		break
	}
	byName, err := resolver.NewBuilder(cl)
	if err != nil {
		t.Fatal(err)
	}
	found := harness.Must[*grpc.ClientConn](t)(grpc.NewClient("etcd:///"+p+"service",
		grpc.WithResolvers(byName), grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer found.Close()
	if _, err := grpc_health_v1.NewHealthClient(found).Check(harness.Within(t, harness.WaitTimeout),
		&grpc_health_v1.HealthCheckRequest{}); err != nil {
		t.Errorf("lookup of a service by name: %v", err)
	}
}

func testLeasing(t *testing.T, c *harness.Cluster, cl *clientv3.Client, p string) {
	owner, done, err := leasing.NewKV(cl, p+"owners/")
	if err != nil {
		t.Fatal(err)
	}
	defer done()
	other, otherDone, err := leasing.NewKV(harness.Connect(t, c.Endpoints()...), p+"owners/")
	if err != nil {
		t.Fatal(err)
	}
	defer otherDone()
	ctx := harness.Within(t, harness.WaitTimeout)
	harness.Must[*clientv3.PutResponse](t)(owner.Put(ctx, p+"k", "1"))
	for _, kv := range []clientv3.KV{owner, other, owner} {
		r := harness.Must[*clientv3.GetResponse](t)(kv.Get(ctx, p+"k"))
		if len(r.Kvs) != 1 || string(r.Kvs[0].Value) != "1" {
			t.Errorf("read %v", r.Kvs)
		}
	}
	// The client that caches the key gives it up when another client writes the key, and then reads
	// the new value.
	harness.Must[*clientv3.PutResponse](t)(other.Put(ctx, p+"k", "2"))
	if r := harness.Must[*clientv3.GetResponse](t)(owner.Get(ctx, p+"k")); string(r.Kvs[0].Value) != "2" {
		t.Errorf("the owner still reads %v", r.Kvs)
	}
}

func testMirror(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	var want []string
	for i := range 1100 { // more than one page
		want = append(want, fmt.Sprintf("%s%04d", p, i))
		harness.Put(t, cl, want[i], "")
	}
	s := mirror.NewSyncer(cl, p, 0)
	pages, errs := s.SyncBase(harness.Within(t, harness.WaitTimeout))
	var got []string
	for r := range pages {
		for _, kv := range r.Kvs {
			got = append(got, string(kv.Key))
		}
	}
	if err := <-errs; err != nil || !slices.Equal(got, want) {
		t.Errorf("%d keys mirrored of %d: %v", len(got), len(want), err)
	}
	updates := s.SyncUpdates(harness.WatchContext(t))
	harness.Put(t, cl, p+"new", "1")
	harness.RequireEvents(t, updates, p, "+new=1")
}

// Reading from a lagging member must not return an older revision than an earlier read.
func testOrdering(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	ctx := harness.Within(t, harness.WaitTimeout)
	for i := range 10 {
		kv, want := ordering.NewKV(cl.KV, ordering.NewOrderViolationSwitchEndpointClosure(cl)), fmt.Sprint(i)
		harness.Must[*clientv3.PutResponse](t)(kv.Put(ctx, p+"k", want))
		harness.Must[*clientv3.GetResponse](t)(kv.Get(ctx, p+"k"))
		for range 3 { // the client rotates through the members
			r := harness.Must[*clientv3.GetResponse](t)(kv.Get(ctx, p+"k", clientv3.WithSerializable()))
			if len(r.Kvs) != 1 || string(r.Kvs[0].Value) != want {
				t.Errorf("read %v after %s", r.Kvs, want)
			}
		}
	}
}
