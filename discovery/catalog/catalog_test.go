package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sort"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// store is a small in-memory Source that keeps past revisions.
type store struct {
	lease    int64 // the lease of the keys that txn writes
	mu       sync.Mutex
	rev      int64
	kvs      map[string]sdk.KV
	history  []sdk.WatchBatch // one per revision
	wake     chan struct{}
	down     error // the error that List and Revision return
	cut      int64 // Watches that start before this revision fail with sdk.ErrCompacted.
	lists    int
	watchers int
}

func newStore() *store {
	return &store{rev: 1, kvs: map[string]sdk.KV{}, wake: make(chan struct{})}
}

func (s *store) txn(puts map[string]string, deletes ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rev++
	b := sdk.WatchBatch{Header: sdk.Header{Revision: s.rev}}
	keys := make([]string, 0, len(puts))
	for k := range puts {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	for _, k := range keys {
		kv := sdk.KV{Key: k, Value: []byte(puts[k]), Lease: s.lease, ModRevision: s.rev}
		s.kvs[k] = kv
		b.Events = append(b.Events, sdk.Event{Type: sdk.Put, KV: kv})
	}
	for _, k := range deletes {
		if _, ok := s.kvs[k]; ok {
			delete(s.kvs, k)
			b.Events = append(b.Events, sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: k, ModRevision: s.rev}})
		}
	}
	s.history = append(s.history, b)
	close(s.wake)
	s.wake = make(chan struct{})
}

func (s *store) List(_ context.Context, fn func(sdk.KV)) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lists++
	if s.down != nil {
		return 0, s.down
	}
	keys := make([]string, 0, len(s.kvs))
	for k := range s.kvs {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	for _, k := range keys {
		fn(s.kvs[k])
	}
	return s.rev, nil
}

func (s *store) Watch(ctx context.Context, rev int64, _ <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return func(yield func(sdk.WatchBatch, error) bool) {
		s.mu.Lock()
		s.watchers++
		s.mu.Unlock()
		for {
			s.mu.Lock()
			wake, err := s.wake, s.down
			if rev <= s.cut {
				err = sdk.ErrCompacted
			}
			var todo []sdk.WatchBatch
			if err == nil {
				for _, b := range s.history {
					if b.Header.Revision >= rev {
						todo = append(todo, b)
						rev = b.Header.Revision + 1
					}
				}
			}
			s.mu.Unlock()
			if err != nil && (errors.Is(err, sdk.ErrCompacted) || errors.Is(err, sdk.ErrPermissionDenied)) {
				yield(sdk.WatchBatch{}, err)
				return
			}
			for _, b := range todo {
				if !yield(b, nil) {
					return
				}
			}
			select {
			case <-ctx.Done():
				yield(sdk.WatchBatch{}, ctx.Err())
				return
			case <-wake:
			}
		}
	}
}

func (s *store) Revision(context.Context) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rev, s.down
}

func (s *store) set(fn func(s *store)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn(s)
	close(s.wake)
	s.wake = make(chan struct{})
}

func inst(ns, svc, id, node string) (string, string) {
	r := registry.Ref{NS: ns, Svc: svc, ID: id}
	i := registry.Instance{
		ID: id, NS: ns, Svc: svc, Node: node,
		Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.1", Port: 80}},
	}
	if node == "h2" {
		i.Endpoints = append(i.Endpoints, registry.Endpoint{Name: "dns", Proto: "udp", Addr: "2001:db8::2", Port: 53},
			registry.Endpoint{Addr: "10.0.0.1", Port: 1})
	}
	return r.InstanceKey(), string(i.Encode())
}

func health(ns, svc, id string, st registry.Status) (string, string) {
	h := registry.Health{Status: st}
	return registry.Ref{NS: ns, Svc: svc, ID: id}.HealthKey(), string(h.Encode())
}

func pairs(kv ...string) map[string]string {
	m := map[string]string{}
	for i := 0; i < len(kv); i += 2 {
		m[kv[i]] = kv[i+1]
	}
	return m
}

func join(parts ...func() (string, string)) map[string]string {
	m := map[string]string{}
	for _, p := range parts {
		k, v := p()
		m[k] = v
	}
	return m
}

// dump renders a snapshot, so that two can be compared.
func dump(s *Snapshot) string {
	var b strings.Builder
	for v := range s.Services("") {
		fmt.Fprintf(&b, "%s/%s policy=%v ttl=%d serving=%d:", v.NS, v.Name, v.HasPolicy, v.Policy.DNSTTL, v.Serving)
		for _, i := range v.Instances {
			fmt.Fprintf(&b, " %s=%s", i.Instance.ID, state(i))
		}
		b.WriteString("\n")
	}
	for _, n := range s.Nodes() {
		fmt.Fprintf(&b, "node %s:", n)
		for _, i := range s.Node(n) {
			fmt.Fprintf(&b, " %s=%s", i.Instance.Ref(), state(i))
		}
		b.WriteString("\n")
	}
	for _, alias := range s.aliases.sortedKeys() {
		fmt.Fprintf(&b, "alias %s: %s/%s\n", alias, s.Alias(alias).NS, s.Alias(alias).Name)
	}
	fmt.Fprintf(&b, "namespaces %v instances %d", s.Namespaces(), s.instances)
	return b.String()
}

func state(i *InstanceView) string {
	if i.Serving && !i.Status.Serving() {
		return i.Status.String() + ",protected"
	}
	return i.Status.String()
}

// open starts a catalog inside a synctest bubble.
func open(t *testing.T, s *store, changes *[]Change) *Catalog {
	t.Helper()
	c, err := Open(t.Context(), Config{Source: s, OnChange: func(ch Change) {
		if changes != nil {
			*changes = append(*changes, ch)
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	synctest.Wait()
	return c
}

func TestChangesArriveAsImmutableSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		s.txn(join(func() (string, string) { return inst("default", "web", "a", "h1") }))
		var changes []Change
		c := open(t, s, &changes)
		first := c.Snapshot()
		if got, want := dump(first), "default/web policy=false ttl=0 serving=1: a=PASSING\nnode h1: default/web/a=PASSING\nnamespaces [default] instances 1"; got != want {
			t.Fatalf("got\n%s\nwant\n%s", got, want)
		}
		before := dump(first)
		s.txn(join(
			func() (string, string) { return inst("default", "web", "b", "h1") },
			func() (string, string) { return health("default", "web", "b", registry.StatusCritical) },
			func() (string, string) { return inst("prod", "db", "x", "h2") },
		))
		synctest.Wait()
		second := c.Snapshot()
		want := "default/web policy=false ttl=0 serving=1: a=PASSING b=CRITICAL\nprod/db policy=false ttl=0 serving=1: x=PASSING\n" +
			"node h1: default/web/a=PASSING default/web/b=CRITICAL\nnode h2: prod/db/x=PASSING\nnamespaces [default prod] instances 3"
		if got := dump(second); got != want {
			t.Fatalf("got\n%s\nwant\n%s", got, want)
		}
		if dump(first) != before {
			t.Fatalf("the first snapshot changed to\n%s", dump(first))
		}
		if second.Rev() != 3 || first.Rev() != 2 {
			t.Fatalf("revisions %d and %d", first.Rev(), second.Rev())
		}
		a := registry.Ref{NS: "default", Svc: "web", ID: "a"}
		b := registry.Ref{NS: "default", Svc: "web", ID: "b"}
		x := registry.Ref{NS: "prod", Svc: "db", ID: "x"}
		s.txn(nil, a.InstanceKey(), b.InstanceKey(), b.HealthKey(), x.InstanceKey())
		synctest.Wait()
		if got := dump(c.Snapshot()); got != "namespaces [] instances 0" {
			t.Fatalf("something is left: %s", got)
		}
		if len(changes) != 3 || !changes[0].Resync || changes[1].Resync || changes[1].Old != first || len(changes[1].Services) != 2 {
			t.Fatalf("changes: %+v", changes)
		}
		if st := c.Stats(); st.Events != 7 || st.Undecodable != 0 || st.Resyncs != 1 {
			t.Fatalf("stats: %+v", st)
		}
	})
}

func TestAPolicyAloneMakesAServiceExist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		s.txn(pairs(registry.ServiceKey("default", "web"), `{"dns_ttl":7}`))
		c := open(t, s, nil)
		v := c.Snapshot().Service("", "web")
		if v == nil || !v.HasPolicy || v.Policy.DNSTTL != 7 || v.Policy.Name != "web" || len(v.Instances) != 0 {
			t.Fatalf("got %+v", v)
		}
		s.txn(nil, registry.ServiceKey("default", "web"))
		synctest.Wait()
		if v := c.Snapshot().Service("default", "web"); v != nil || c.Snapshot().HasNamespace("default") {
			t.Fatalf("still there: %+v", v)
		}
	})
}

func TestHealthWithoutInstanceWaitsForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		s.txn(join(func() (string, string) { return health("default", "web", "a", registry.StatusWarning) }))
		c := open(t, s, nil)
		if n, _ := c.Snapshot().Len(); n != 0 {
			t.Fatal("health alone made a service")
		}
		s.txn(join(func() (string, string) { return inst("default", "web", "a", "h1") }))
		synctest.Wait()
		a := registry.Ref{NS: "default", Svc: "web", ID: "a"}
		if v := c.Snapshot().Instance("default", "web", "a"); v.Status != registry.StatusWarning || !v.Serving {
			t.Fatalf("got %+v", v)
		}
		// Delete and re-create the instance while its health key remains.
		s.txn(nil, a.InstanceKey())
		s.txn(join(func() (string, string) { return inst("default", "web", "a", "h1") }))
		synctest.Wait()
		if v := c.Snapshot().Instance("default", "web", "a"); v.Status != registry.StatusWarning {
			t.Fatalf("got %+v", v)
		}
		s.txn(nil, a.HealthKey())
		synctest.Wait()
		if v := c.Snapshot().Instance("default", "web", "a"); v.Status != registry.StatusPassing || v.Health != nil {
			t.Fatalf("got %+v", v)
		}
	})
}

func TestUndecodableValuesAreLeftOutAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		k, v := inst("default", "web", "a", "h1")
		s.txn(pairs(k, v,
			registry.Prefix+"inst/default/web/b", "not json",
			registry.Prefix+"inst/default/web/c", "\x00binary",
			registry.Prefix+"inst/default/UPPER/d", "{}",
			registry.Prefix+"inst/default/short", "{}",
			registry.Prefix+"inst/default/web/e", `{"id":"other"}`,
			registry.Prefix+"svc/default/web", `{"dns_ttl":-1}`,
			registry.Prefix+"health/default/web/a", `[]`,
			registry.Prefix+"ovr/default/web/b", `whatever`,
			registry.Prefix+"newer/thing", `whatever`,
		))
		c := open(t, s, nil)
		want := "default/web policy=false ttl=0 serving=0: a=UNKNOWN\nnode h1: default/web/a=UNKNOWN\nnamespaces [default] instances 1"
		if got := dump(c.Snapshot()); got != want {
			t.Fatalf("got\n%s\nwant\n%s", got, want)
		}
		if st := c.Stats(); st.Undecodable != 8 {
			t.Fatalf("counted %d, want 8", st.Undecodable)
		}
		// An undecodable value removes the instance, and a valid one restores it.
		s.txn(pairs(k, "{"))
		synctest.Wait()
		if c.Snapshot().Service("default", "web") != nil {
			t.Fatal("an instance of unreadable content stayed")
		}
		hk, hv := health("default", "web", "a", registry.StatusPassing)
		s.txn(pairs(k, v, hk, hv))
		synctest.Wait()
		if v := c.Snapshot().Instance("default", "web", "a"); v == nil || !v.Serving {
			t.Fatalf("got %+v", v)
		}
	})
}

func TestAnOverrideOutlivesTheInstanceAndItsEndIsSeenAfterAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		a := registry.Ref{NS: "default", Svc: "web", ID: "a"}
		register := func() { s.txn(join(func() (string, string) { return inst("default", "web", "a", "h1") })) }
		register()
		c := open(t, s, nil)
		want := func(st registry.Status) {
			t.Helper()
			synctest.Wait()
			if v := c.Snapshot().Instance("", "web", "a"); v == nil || v.Status != st {
				t.Fatalf("got %+v, want %v", v, st)
			}
		}
		s.txn(pairs(a.OverrideKey(), `{"admin":"drain","weight":7}`))
		want(registry.StatusDraining)
		s.txn(nil, a.InstanceKey())
		register() // register again, as a restarted agent does
		want(registry.StatusDraining)
		v := c.Snapshot().Instance("", "web", "a")
		if w := v.Weight(&v.Instance.Endpoints[0]); w != 7 {
			t.Errorf("weight %d, want the operator's 7", w)
		}
		// The override is deleted while the feed is disconnected. The catalog must notice the
		// deletion although the instance's own revision is unchanged.
		s.set(func(s *store) {
			s.cut = s.rev + 3
			s.history = nil
			delete(s.kvs, a.OverrideKey())
			s.rev += 3
			s.kvs["/muster/v1/newer/thing"] = sdk.KV{Key: "/muster/v1/newer/thing", ModRevision: s.rev}
		})
		time.Sleep(time.Minute) // simulated time
		want(registry.StatusPassing)
	})
}

func TestInstancesOfASuspectLeaseAreMarkedAndServedIfNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		held := func(id string, lease int64) {
			s.set(func(s *store) { s.lease = lease })
			s.txn(join(func() (string, string) { return inst("default", "web", id, "h1") }))
			s.set(func(s *store) { s.lease = 0 })
		}
		held("a", 0xa)
		held("b", 0xb)
		held("ill", 0xa)
		s.txn(join(func() (string, string) { return health("default", "web", "ill", registry.StatusCritical) }))
		c := open(t, s, nil)
		want := func(services string) {
			t.Helper()
			synctest.Wait()
			if got, _, _ := strings.Cut(dump(c.Snapshot()), "\n"); got != "default/web policy=false ttl=0 "+services {
				t.Fatalf("got %s, want %s", got, services)
			}
		}
		mark := registry.SuspectMark + "000000000000000a"
		s.txn(pairs(mark, `{"until_unix":1}`))
		want("serving=1: a=SUSPECT b=PASSING ill=CRITICAL")
		held("c", 0xa) // this instance is added while its lease is still marked as suspect
		want("serving=1: a=SUSPECT b=PASSING c=SUSPECT ill=CRITICAL")
		held("b", 0xa)
		want("serving=3: a=SUSPECT b=SUSPECT c=SUSPECT ill=CRITICAL")
		s.txn(nil, mark)
		want("serving=3: a=PASSING b=PASSING c=PASSING ill=CRITICAL")
	})
}

func TestCompactionRelistsAndReusesUnchangedServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		s.txn(join(func() (string, string) { return inst("default", "same", "a", "h1") },
			func() (string, string) { return health("default", "same", "a", registry.StatusPassing) }))
		s.txn(join(func() (string, string) { return inst("default", "gone", "b", "h1") }))
		s.txn(join(func() (string, string) { return inst("default", "more", "c", "h1") }))
		var changes []Change
		c := open(t, s, &changes)
		old := c.Snapshot()
		s.set(func(s *store) {
			s.cut = s.rev + 3
			s.history = nil
			delete(s.kvs, registry.Ref{NS: "default", Svc: "gone", ID: "b"}.InstanceKey())
			k, v := inst("default", "more", "d", "h2")
			s.rev += 3
			s.kvs[k] = sdk.KV{Key: k, Value: []byte(v), ModRevision: s.rev}
		})
		time.Sleep(time.Minute) // simulated time
		synctest.Wait()
		now := c.Snapshot()
		if now.Service("default", "gone") != nil || len(now.Service("default", "more").Instances) != 2 {
			t.Fatalf("got\n%s", dump(now))
		}
		if now.Service("default", "same") != old.Service("default", "same") {
			t.Fatal("an unchanged service got a new view")
		}
		last := changes[len(changes)-1]
		slices.SortFunc(last.Services, func(a, b ServiceName) int { return strings.Compare(a.Name, b.Name) })
		if !last.Resync || fmt.Sprint(last.Services) != "[default/gone default/more]" {
			t.Fatalf("changed: %v", last.Services)
		}
		if rev := now.Service("default", "more").Rev; rev != now.Rev() {
			t.Fatalf("service revision %d, want %d", rev, now.Rev())
		}
		if c.Staleness() != 0 {
			t.Fatalf("stale by %v after a resync", c.Staleness())
		}
	})
}

func TestABrokenStoreKeepsTheLastSnapshotAndStalenessGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		s.txn(join(func() (string, string) { return inst("default", "web", "a", "h1") }))
		c := open(t, s, nil)
		time.Sleep(time.Minute)
		if c.Staleness() != 0 {
			t.Fatalf("stale by %v while idle", c.Staleness())
		}
		s.set(func(s *store) { s.down = sdk.ErrUnavailable })
		time.Sleep(10 * time.Minute)
		if got := c.Staleness(); got < 10*time.Minute || got > 10*time.Minute+2*cache.DefaultPingInterval {
			t.Fatalf("staleness %v, want about 10m", got)
		}
		if c.Snapshot().Instance("default", "web", "a") == nil {
			t.Fatal("the last snapshot is gone")
		}
		s.set(func(s *store) { s.down = nil })
		s.txn(join(func() (string, string) { return inst("default", "web", "b", "h1") }))
		time.Sleep(cache.DefaultPingInterval)
		synctest.Wait()
		if c.Staleness() != 0 || c.Snapshot().Instance("default", "web", "b") == nil {
			t.Fatalf("stale by %v after the store came back", c.Staleness())
		}
	})
}

func TestStoreDownAtStartIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		s.down = sdk.ErrUnavailable
		c := open(t, s, nil)
		time.Sleep(time.Hour)
		if c.Snapshot() != nil {
			t.Fatal("a snapshot of nothing")
		}
		if c.Staleness() == 0 {
			t.Fatal("not stale without a store")
		}
		s.mu.Lock()
		lists := s.lists
		s.mu.Unlock()
		if lists < 300 || lists > 900 {
			t.Fatalf("%d attempts in an hour", lists)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if _, err := c.WaitSynced(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v", err)
		}
		cancel()
		s.set(func(s *store) { s.down = nil })
		if _, err := c.WaitSynced(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
}

func TestADeniedWatchIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		c := open(t, s, nil)
		s.set(func(s *store) { s.down = sdk.ErrPermissionDenied })
		time.Sleep(time.Minute)
		if c.Staleness() < 50*time.Second {
			t.Fatalf("stale by only %v", c.Staleness())
		}
		s.set(func(s *store) { s.down = nil })
		s.txn(join(func() (string, string) { return inst("default", "web", "a", "h1") }))
		time.Sleep(time.Minute)
		if c.Snapshot().Instance("default", "web", "a") == nil || c.Staleness() != 0 {
			t.Fatal("didn't come back")
		}
	})
}

func TestRestoredStoreIsRelisted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		for i := range 20 {
			s.txn(join(func() (string, string) { return inst("default", "web", fmt.Sprintf("i%d", i), "h1") }))
		}
		c := open(t, s, nil)
		s.set(func(s *store) {
			k, v := inst("default", "web", "i0", "h1")
			s.rev, s.history, s.kvs = 2, nil, map[string]sdk.KV{k: {Key: k, Value: []byte(v), ModRevision: 2}}
		})
		time.Sleep(2 * cache.DefaultPingInterval)
		synctest.Wait()
		if n := len(c.Snapshot().Service("default", "web").Instances); n != 1 || c.Snapshot().Rev() != 2 {
			t.Fatalf("%d instances at revision %d", n, c.Snapshot().Rev())
		}
		s.txn(join(func() (string, string) { return inst("default", "web", "i1", "h1") }))
		synctest.Wait()
		if n := len(c.Snapshot().Service("default", "web").Instances); n != 2 {
			t.Fatalf("%d instances after the next change", n)
		}
	})
}

func TestLocalAddressesAreKeptAndBadValueIsLoggedOnce(t *testing.T) {
	var log strings.Builder
	m := newMirror(newCatalog(Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}))
	key, _ := inst("default", "web", "a", "")
	m.Begin(true)
	for _, value := range []string{"bad", "worse", `{"endpoints":[{"addr":"10.0.0.1","port":80}],"tagged_addrs":{"wan":"192.0.2.1"}}`} {
		m.Apply(sdk.Event{KV: sdk.KV{Key: key, Value: []byte(value)}})
	}
	for _, key := range []string{key + "x", key + "/bad", registry.ServiceKey("default", "web")} {
		m.Apply(sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: key}})
	}
	m.Commit(1)
	if in := m.c.Snapshot().Instance("", "web", "a").Instance; in.Endpoints[0].Addr != "10.0.0.1" || strings.Count(log.String(), key) != 1 {
		t.Errorf("got %+v after\n%s", in, &log)
	}
	if len(m.c.Updates()) != 1 || m.c.Stats() != (Stats{Undecodable: 2, Resyncs: 1, Publishes: 1}) {
		t.Errorf("%d updates, %+v", len(m.c.Updates()), m.c.Stats())
	}
}

// The revision must advance because a client may have seen the intermediate state on another
// member.
func TestAServiceThatMayHaveChangedAndChangedBackHasANewRevision(t *testing.T) {
	m := newMirror(newCatalog(Config{}))
	publish := func(anew bool, rev, want int64, events ...sdk.Event) {
		t.Helper()
		m.Begin(anew)
		for _, ev := range events {
			m.Apply(ev)
		}
		m.Commit(rev)
		if m.c.Snapshot().ServiceRev("", "web") != want {
			t.Errorf("at %d: unchanged since %d, want %d", rev, m.c.Snapshot().ServiceRev("", "web"), want)
		}
	}
	key, value := inst("default", "web", "a", "h1")
	web, mark := sdk.Event{
		KV: sdk.KV{Key: key, Value: []byte(value), Lease: 7, ModRevision: 2},
	}, registry.SuspectMark+"7"
	publish(true, 2, 2, web)
	publish(false, 3, 2)
	publish(true, 3, 2, web)
	publish(true, 5, 5, web)
	publish(false, 7, 7, sdk.Event{KV: sdk.KV{Key: mark, ModRevision: 6}}, sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: mark, ModRevision: 7}})
}

func TestListingReplacesServiceThatDiffersInOneField(t *testing.T) {
	const record, health, override = "inst/default/web/a", "health/default/web/a", "ovr/default/web/a"
	values := map[string]string{override: `{"admin":"maintenance"}`, "ovr-node/h1": `{"admin":"drain"}`, record: `{"node":"h1"}`}
	all := []string{health, record, "inst/default/web/b", "ovr-node/h1", override, "suspect/7", "svc/default/web"}
	for _, gone := range append(all, "") {
		m := newMirror(newCatalog(Config{}))
		list := func(rev int64, without string) *ServiceView {
			m.Begin(true)
			for _, key := range slices.DeleteFunc(slices.Clone(all), func(key string) bool { return key == without }) {
				m.Apply(sdk.Event{
					KV: sdk.KV{
						Key: registry.Prefix + key, Value: []byte(cmp.Or(values[key], "{}")), Lease: 7, ModRevision: 2,
					},
				})
			}
			m.Commit(rev)
			return m.c.Snapshot().Service("", "web")
		}
		before, links := list(2, ""), &linkSet{}
		m.c.snap.Store(m.c.Snapshot().withLinks(links))
		if kept := list(3, gone) == before; kept != (gone == "" || gone == "ovr-node/h1") || m.c.Snapshot().links != links {
			t.Errorf("without %q the view is kept: %t; the links are %v", gone, kept, m.c.Snapshot().links)
		}
	}
}

func TestAwaitReturnsAsSoonAsTheRevisionArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := newStore(), time.Now()
		c := open(t, s, nil)
		time.AfterFunc(time.Minute, func() { s.txn(pairs(inst("default", "web", "a", "h1"))) })
		if err := c.Await(t.Context(), 2); err != nil || time.Since(began) != time.Minute {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestAPortThatChangesOnlyItsProtocolIsOfAnotherKind(t *testing.T) {
	tcp, udp := bigInstance(0, 1), bigInstance(0, 1)
	udp.Endpoints[0].Proto = "udp"
	if got := NewSnapshot(1, tcp, udp).PortKinds(); !slices.Equal(got, []PortKind{{"http", "udp"}}) {
		t.Errorf("got %v", got)
	}
}

func TestOpenNeedsAStore(t *testing.T) {
	if _, err := Open(t.Context(), Config{}); !errors.Is(err, ErrNoSource) {
		t.Fatalf("got %v", err)
	}
}

func quiet() *slog.Logger { return slog.New(slog.DiscardHandler) }
