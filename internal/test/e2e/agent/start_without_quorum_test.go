package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

func TestProgramsStartWithoutAQuorum(t *testing.T) {
	slot.Parallel(t)
	members := cluster.New(t, harness.Muster, cluster.Loopback, 2)
	members.StartAll(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	open := func() *sdk.Client {
		c := harness.Must[*sdk.Client](t)(sdk.Open(ctx, sdk.Config{Endpoints: members.Endpoints()[:1]}))
		t.Cleanup(func() { c.Close() })
		return c
	}

	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	c := open()
	lease := harness.Must[sdk.Lease](t)(c.Grant(ctx, time.Hour))
	endpoint := registry.Endpoint{
		Name: "http", Addr: "127.0.0.1",
		Port: uint32(web.Listener.Addr().(*net.TCPAddr).Port),
	}
	err := registry.New(registry.Config{Store: c}).Register(ctx, lease.ID, registry.Registration{
		Instance: registry.Instance{Svc: "web", ID: "a", Owner: "test", Endpoints: []registry.Endpoint{endpoint}},
	})
	if err != nil {
		t.Fatal(err)
	}
	harness.Must[sdk.PutResult](t)(c.Put(ctx, "app/limit", []byte("7")))
	harness.Must[sdk.PutResult](t)(c.Put(ctx, "app/invalid", []byte("x")))
	members.Members[1].Kill()
	c = open()

	// These must wait for the quorum.
	late := make(chan error, 3)
	for _, cfg := range []cache.ValueConfig[int]{
		{Client: c, Key: "app/limit", NoStaleStart: true},
		{Client: c, Key: "app/missing", Default: new(1)},
		{Client: c, Key: "app/invalid"},
	} {
		go func() {
			v, err := cache.OpenValue(ctx, cfg)
			if err == nil {
				v.Close()
			}
			late <- err
		}()
	}

	var ages []func() time.Duration
	keys := harness.Must[*cache.Cache](t)(cache.Open(ctx, cache.Config{Client: c, Prefix: "app/"}))
	defer keys.Close()
	limit := harness.Must[*cache.Value[int]](t)(cache.OpenValue(ctx,
		cache.ValueConfig[int]{Client: c, Key: "app/limit"}))
	defer limit.Close()
	view := harness.Must[*cache.View](t)(keys.Wait(ctx, 0))
	if view.Len() != 2 || limit.Get() != 7 || limit.Err() == nil {
		t.Errorf("got %d keys, and the limit %d with the error %v", view.Len(), limit.Get(), limit.Err())
	}
	for _, scope := range []catalog.Scope{catalog.FollowAll, catalog.FollowUsed} {
		b := harness.Must[*balance.Balancer](t)(balance.Open(ctx, balance.Config{Client: c, Follow: scope}))
		defer b.Close()
		q := harness.Must[*http.Request](t)(http.NewRequestWithContext(ctx, http.MethodGet,
			"http://web.svc.muster.internal/",
			nil))
		response, err := b.Transport(nil).RoundTrip(q)
		if err != nil {
			t.Fatalf("following %v: %v", scope, err)
		}
		response.Body.Close()
		ages = append(ages, func() time.Duration { return b.Staleness(balance.Target{NS: "default", Service: "web"}) })
	}
	harness.Must[sdk.TxnResult](t)(c.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet("app/limit", sdk.WithSerializable())}}))

	ages = append(ages, keys.Staleness, limit.Staleness)
	for i, age := range ages {
		if age() == 0 {
			t.Errorf("reader %d does not report that it is stale", i)
		}
	}
	if len(late) > 0 {
		t.Fatalf("OpenValue returned %v from stale data", <-late)
	}

	members.Members[1].Start(t)
	for range cap(late) {
		if err := <-late; err != nil && !errors.Is(err, cache.ErrInvalidValue) {
			t.Error(err)
		}
	}
	for i, age := range ages {
		what := fmt.Sprintf("reader %d is current", i)
		cluster.Eventually(t, time.Minute, 50*time.Millisecond, what, func() bool { return age() == 0 })
	}
}
