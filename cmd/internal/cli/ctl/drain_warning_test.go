package ctl

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A registryFixture is a member whose instances are written directly.
type registryFixture struct {
	t        *testing.T
	client   *sdk.Client
	endpoint string
}

func newRegistryFixture(t *testing.T) registryFixture {
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4", "--unsafe-no-fsync")
	return registryFixture{t, cluster.Client(), cluster.Endpoints()[0]}
}

// add stores an instance that is named after its host. It is a worker if that name begins with "w".
func (f registryFixture) add(service, node string, status registry.Status) {
	f.t.Helper()
	ns, svc, _ := registry.ParseService(service)
	in := registry.Instance{NS: ns, Svc: svc, ID: node, Node: node, Worker: strings.HasPrefix(node, "w")}
	if !in.Worker {
		in.Endpoints = []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}}
	}
	health := registry.Health{Status: status}
	if _, err := f.client.Txn(f.t.Context(), sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(in.Ref().InstanceKey(), in.Encode()), sdk.OpPut(in.Ref().HealthKey(), health.Encode()),
	}}); err != nil {
		f.t.Fatal(err)
	}
}

func (f registryFixture) run(args string, wantCode int) (stdout, stderr string) {
	f.t.Helper()
	var out, errOut strings.Builder
	code := execute(f.t.Context(), strings.Fields("--endpoints "+f.endpoint+" "+args), nil, &out, &errOut)
	if code != wantCode {
		f.t.Errorf("%s: exit code %d, want %d: %s%s", args, code, wantCode, &out, &errOut)
	}
	return out.String(), errOut.String()
}

// enableUsers adds the users root and ann. Each grant is a permission and a prefix for ann.
func (f registryFixture) enableUsers(grants ...string) {
	f.t.Helper()
	for _, args := range []string{
		"user add root:root", "user grant-role root root", "user add ann:ann", "role add ann",
		"user grant-role ann ann",
	} {
		f.run(args, 0)
	}
	for _, grant := range grants {
		f.run("role grant-permission ann --prefix "+grant, 0)
	}
	f.run("auth enable", 0)
}

func (f registryFixture) expectWarnings(args string, services ...string) {
	f.t.Helper()
	var want strings.Builder
	for _, service := range services {
		want.WriteString("Warning: the drain leaves " + service + " without a healthy instance\n")
	}
	if stdout, stderr := f.run(args, 0); stderr != want.String() || stdout == "" || strings.Contains(stdout, "Warn") {
		f.t.Errorf("%s: got %q and %q on standard error, want %q there", args, stdout, stderr, &want)
	}
}

func TestDrainsWarnOfServicesLeftWithoutAHealthyInstance(t *testing.T) {
	slot.Parallel(t)
	const passing, warning, critical = registry.StatusPassing, registry.StatusWarning, registry.StatusCritical
	f := newRegistryFixture(t)
	for service, instances := range map[string]map[string]registry.Status{
		"db.shop": {"h1": passing},
		"jobs":    {"w1": passing, "w2": passing},
		"mail":    {"h1": passing, "h2": critical},
		"mixed":   {"h1": passing, "w2": passing},
		"other":   {"h3": critical},
		"web":     {"h1": passing, "h2": warning},
	} {
		for node, status := range instances {
			f.add(service, node, status)
		}
	}

	f.expectWarnings("node drain h1", "mail", "mixed", "db.shop")
	f.expectWarnings("service drain web/h2", "web") // the other instance's host is drained
	f.expectWarnings("node resume h1")
	f.expectWarnings("node drain h1 --maintenance -w json", "mail", "mixed", "web", "db.shop")
	f.expectWarnings("node resume h1")
	f.expectWarnings("service resume web/h2")
	f.expectWarnings("node drain h9")

	f.expectWarnings("service weight db.shop/h1 --to 5")
	f.expectWarnings("service drain web/h1 mail/h2 mixed/w2")
	f.expectWarnings("service drain web/h1 web/h2 db.shop/h1", "web", "db.shop")
	f.expectWarnings("service drain jobs/w1")
	f.expectWarnings("node drain w2", "jobs")
	if _, stderr := f.run("service drain other/h9 mail/h1", exitError); strings.Count(stderr, "Warning") != 1 {
		t.Errorf("want a warning only for the drain that was stored: %s", stderr)
	}
}

func TestHostDrainNamesTheOtherNodesAtItsAddress(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	for node, addr := range map[string]string{
		"h1": "10.0.0.1", "h1-web": "10.0.0.1", "h2": "10.0.0.2", "demo1": "127.0.0.1", "demo2": "127.0.0.1",
	} {
		endpoints := []registry.Endpoint{{Addr: addr, Port: 80}}
		in := registry.Instance{NS: "default", Svc: "web", ID: node, Node: node, Endpoints: endpoints}
		must.Have(f.client.Put(t.Context(), in.Ref().InstanceKey(), in.Encode()))(t)
		if node != "h1-web" {
			record := hostrecord.Encode(hostrecord.Host{Addr: addr})
			must.Have(f.client.Put(t.Context(), hostrecord.HostKey(node), record))(t)
		}
	}

	for _, c := range []struct{ verb, flags string }{{"drain", " --for 2h0m0s"}, {"resume", ""}} {
		_, stderr := f.run("node "+c.verb+" h1"+c.flags, 0)
		_, remedy, _ := strings.Cut(stderr, "ctl node ")
		if !strings.HasPrefix(remedy, c.verb+" h1-web"+c.flags+" --end") || strings.Count(stderr, "Warning") != 1 {
			t.Fatalf("the %s of h1 warns: %q", c.verb, stderr)
		}
		f.expectWarnings("node " + remedy)
		f.expectWarnings("node " + c.verb + " demo1")
	}

	for _, drain := range []string{"service drain web/h1-web", "node drain h1-web --by ann --for 1m"} {
		f.run(drain, 0)
		if _, stderr := f.run("node drain h1", 0); !strings.Contains(stderr, "node drain h1-web") {
			t.Errorf("after %s, the drain of h1 warns: %q", drain, stderr)
		}
		f.expectWarnings("node resume h1")
	}
}

func TestWaitingHostDrainFailsWhileASidecarGetsTraffic(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	for _, agent := range []string{"h1", "h2"} { // behind one NAT
		record := hostrecord.Encode(hostrecord.Host{Addr: "10.0.0.1"})
		must.Have(f.client.Put(t.Context(), hostrecord.HostKey(agent), record))(t)
	}
	for _, node := range []string{"h1-web", "h2", "h2-web"} {
		endpoints := []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}}
		in := registry.Instance{NS: "default", Svc: "web", ID: node, Node: node, Endpoints: endpoints}
		must.Have(f.client.Put(t.Context(), in.Ref().InstanceKey(), in.Encode()))(t)
	}

	stdout, stderr := f.run("node drain h1 --wait -w json", exitError)
	if !strings.Contains(stdout, `"changes"`) || !strings.Contains(stderr, "still get traffic for h1-web\n") ||
		!strings.Contains(stderr, "node drain h1-web --wait") || strings.Contains(stderr, "h2") {
		t.Errorf("got %s%s", stdout, stderr)
	}

	ref := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}
	failing := registry.Health{Status: registry.StatusCritical}
	must.Have(f.client.Put(t.Context(), ref.HealthKey(), failing.Encode()))(t)
	f.run("node drain h1 --wait", exitError)
	for _, drain := range []string{"service drain web/h1-web", "node drain h1-web"} {
		f.run(drain+" --for 10m", 0)
		f.run("node drain h1 --for 1h --wait", exitError)
	}
	f.run("node drain h1-web --for 1h", 0)
	f.run("node drain h1 --for 1h --wait", 0)
}

func TestWaitingHostDrainCoversKeptInstances(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	endpoints := []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}}
	in := registry.Instance{NS: "default", Svc: "web", ID: "h1", Node: "h1", Endpoints: endpoints}
	exists := func(key string) bool { return len(must.Have(f.client.Get(t.Context(), key))(t).KVs) > 0 }
	for !exists(kept.Key(in.Ref())) { // an overloaded leader can miss the expiry
		lease := must.Have(f.client.Grant(t.Context(), 3*time.Second))(t).ID
		stored, err := f.client.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{
			sdk.OpPut(hostrecord.HostKey("h1"), hostrecord.Encode(hostrecord.Host{Lease: lease})),
			sdk.OpPut(in.Ref().InstanceKey(), in.Encode(), sdk.WithLease(lease)),
		}})
		if err == nil {
			err = await.Event(t.Context(), f.client, in.Ref().InstanceKey(), stored.Header.Revision, nil)
		}
		if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
			t.Fatal(err)
		}
	}

	stdout, _ := f.run("node drain h1 --wait", 0)
	if strings.Contains(stdout, "nothing runs there") || exists(kept.Key(in.Ref())) {
		t.Errorf("the drain did not wait for the kept instance: %s", stdout)
	}
}

func TestDrainWarnsOnlyOfServicesThatTheUserMayRead(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	f.add("web", "h1", registry.StatusPassing)
	f.add("db", "h1", registry.StatusPassing)
	web, db := registry.Ref{NS: "default", Svc: "web"}, registry.Ref{NS: "default", Svc: "db", ID: "h1"}
	f.enableUsers("read "+web.InstanceKey(), "read "+web.HealthKey(), "readwrite "+web.OverrideKey(),
		"read "+db.InstanceKey(), "readwrite "+db.OverrideKey())
	f.expectWarnings("--user ann:ann service drain db/h1 web/h1", "web")
}

// A keyCounter counts the keys that are read through it.
type keyCounter struct {
	registry.Store
	keys int
}

func (c *keyCounter) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	res, err := c.Store.Get(ctx, key, opts...)
	c.keys += len(res.KVs)
	return res, err
}

func TestDrainWarningReadsOnlyItsService(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	for _, service := range []string{"web", "web2", "web.shop", "db"} {
		f.add(service, "h1", registry.StatusPassing)
	}
	store, ref := &keyCounter{Store: f.client}, registry.Ref{NS: "default", Svc: "web", ID: "h1"}
	(&invocation{err: io.Discard}).warnOfDrainedInstances(t.Context(), store, []registry.Ref{ref, ref})
	if store.keys != 2 {
		t.Errorf("read %d keys, want the instance and its health", store.keys)
	}
}

// A gatedStore holds back reads until a number of them have arrived.
type gatedStore struct {
	registry.Store
	missing atomic.Int64
	open    chan struct{}
}

func (s *gatedStore) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	if s.missing.Add(-1) == 0 {
		close(s.open)
	}
	select {
	case <-s.open:
	case <-ctx.Done():
		return sdk.GetResult{}, ctx.Err()
	}
	return s.Store.Get(ctx, key, opts...)
}

func TestDrainWarningReadsServicesAtOnceAndWarnsInOrder(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	var refs []registry.Ref
	var got, want strings.Builder
	for _, service := range numbered("web%d", parallelChanges) {
		f.add(service, "h1", registry.StatusPassing)
		refs = append(refs, registry.Ref{NS: "default", Svc: service, ID: "h1"})
		want.WriteString("Warning: the drain leaves " + service + " without a healthy instance\n")
	}
	store := &gatedStore{Store: f.client, open: make(chan struct{})}
	store.missing.Store(parallelChanges)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	(&invocation{err: &got}).warnOfDrainedInstances(ctx, store, refs)
	if got.String() != want.String() {
		t.Errorf("got %q, want %q", &got, &want)
	}
}

func TestStoppedInstanceIsDrainedAgainByCommandAndOverHTTP(t *testing.T) {
	slot.Parallel(t)
	f := newRegistryFixture(t)
	f.add("db", "h1", registry.StatusPassing)
	f.run("service drain db/h1 --for 1m", 0)
	f.run("service deregister db/h1", 0)
	f.run("service drain db/h1 --for 1h --reason longer", 0)
	f.run("service drain db/h2", exitError)
	key := registry.Ref{NS: "default", Svc: "db", ID: "h1"}.OverrideKey()
	if stdout, _ := f.run("get "+key, 0); !strings.Contains(stdout, "longer") {
		t.Errorf("the drain was not replaced: %s", stdout)
	}

	for id, want := range map[string]int{"h1": http.StatusOK, "h2": http.StatusNotFound} {
		url := withScheme(f.endpoint, false) + "/v1/services/db/instances/" + id + "/drain"
		q, err := http.NewRequestWithContext(t.Context(), http.MethodPut, url, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		if r.StatusCode != want {
			t.Errorf("PUT %s: %s, want %d", url, r.Status, want)
		}
	}

	f.run("service resume db/h1", 0) // ends the caller's drain
	f.run("service resume db/h1", 0) // ends the drain that was set over HTTP
	f.run("service drain db/h1", exitError)
}
