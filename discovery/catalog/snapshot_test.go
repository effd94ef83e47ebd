package catalog

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// The function listed returns the snapshot that results from loading all keys in s.
func listed(t testing.TB, s *store) *Snapshot {
	m := newMirror(newCatalog(Config{}))
	m.Begin(true)
	rev, err := s.List(t.Context(), func(kv sdk.KV) { m.Apply(sdk.Event{Type: sdk.Put, KV: kv}) })
	if err != nil {
		t.Fatal(err)
	}
	m.Commit(rev)
	return m.c.Snapshot()
}

func TestNewSnapshotIsSortedAndServes(t *testing.T) {
	s := NewSnapshot(7,
		registry.Instance{NS: "default", Svc: "web", ID: "b", Node: "h1"},
		registry.Instance{NS: "default", Svc: "web", ID: "a", Node: "h1", State: registry.StateDraining},
	)
	v := s.Service("default", "web")
	if v.Instances[0].Instance.ID != "a" || v.Instances[1].Instance.ID != "b" || v.Serving != 1 || s.Rev() != 7 || v.Instances[1].Weight(nil) != 100 {
		t.Fatalf("got %+v", v)
	}
	p := s.WithPolicy(registry.Service{NS: "default", Name: "web", MaxAnswers: 3})
	if p.Service("default", "web").Policy.MaxAnswers != 3 || v.HasPolicy {
		t.Fatal("policy not set, or set in the old snapshot")
	}
	h := p.WithHealth(registry.Ref{NS: "default", Svc: "web", ID: "b"},
		&registry.Health{Status: registry.StatusCritical})
	if h.Service("default", "web").Serving != 0 || p.Service("default", "web").Serving != 1 {
		t.Fatal("health not set, or set in the old snapshot")
	}
	if got := len(h.Node("h1")); got != 2 || h.Node("h2") != nil {
		t.Fatalf("%d instances on h1", got)
	}
}

func TestProtectedServiceServesCriticalInstances(t *testing.T) {
	ill := &registry.Health{Status: registry.StatusCritical}
	var in []registry.Instance
	for _, id := range []string{"a", "b", "c", "d"} {
		in = append(in, registry.Instance{NS: "default", Svc: "web", ID: id, Node: "h"})
	}
	in[3].State = registry.StateDraining
	s := NewSnapshot(7, in...).WithPolicy(registry.Service{NS: "default", Name: "web", ProtectThreshold: 0.4})
	serving := func(want int, protected bool) {
		t.Helper()
		if v := s.Service("", "web"); v.Serving != want || v.Protected != protected || v.Instance("d").Serving {
			t.Fatalf("got %s", dump(s))
		}
		for _, i := range s.Node("h") {
			if i.Serving != s.Instance("", "web", i.Instance.ID).Serving {
				t.Fatalf("the node and the service disagree: %s", dump(s))
			}
		}
	}
	serving(3, false)
	s = s.WithHealth(in[0].Ref(), ill)
	serving(2, false)
	s = s.WithHealth(in[1].Ref(), ill)
	serving(3, true)
	if i := s.Instance("", "web", "a"); i.Status != registry.StatusCritical {
		t.Fatalf("its status is %v", i.Status)
	}
	s = s.WithHealth(in[0].Ref(), nil)
	serving(2, false)
}

func TestAnAliasBelongsToTheFirstThatClaimsIt(t *testing.T) {
	s := NewSnapshot(7)
	for _, name := range []string{"db2", "db1"} {
		s = s.WithPolicy(registry.Service{NS: "shop", Name: name, Aliases: []string{"db.prod"}})
	}
	if v := s.Alias("db.prod"); v == nil || v.Name != "db1" {
		t.Fatalf("got %v", v)
	}
	s = s.WithPolicy(registry.Service{NS: "shop", Name: "db1"})
	if v := s.Alias("db.prod"); v == nil || v.Name != "db2" || s.Alias("db") != nil {
		t.Fatalf("got %v", v)
	}
}

func TestFromRecordsKeepsAllFields(t *testing.T) {
	in := bigInstance(0, 1)
	warned, reason := &registry.Health{Status: registry.StatusWarning}, &registry.Override{Reason: "no weight"}
	for _, c := range []struct {
		suspect bool
		weight  uint32
	}{{false, 10}, {true, 10}} {
		s := FromRecords(9, []registry.Record{
			{Ref: registry.Ref{NS: in.NS, Svc: in.Svc, ID: "unreadable"}},
			{Ref: in.Ref(), Instance: in, Rev: 3, Lease: 7, Suspect: c.suspect, Health: warned, Override: reason},
		})
		i := s.Instance(in.NS, in.Svc, in.ID)
		if s.instances != 1 || s.ServiceRev(in.NS, in.Svc) != 9 || i.Rev != 3 || i.Lease != 7 || i.Override != reason || i.Weight(nil) != c.weight {
			t.Errorf("got %+v in\n%s", i, dump(s))
		}
	}
}

func TestServicesAndInstancesAreSortedByNamespaceFirst(t *testing.T) {
	s := NewSnapshot(1, registry.Instance{NS: "b", Svc: "a", ID: "a", Node: "h"},
		registry.Instance{NS: "a", Svc: "b", ID: "b", Node: "h"})
	for v := range s.Services("") {
		if v.NS != "a" || s.Node("h")[0].Instance.NS != "a" {
			t.Errorf("got %s", dump(s))
		}
		break
	}
}

func big(n, perService int) *Snapshot {
	b := newBuilder(nil)
	for i := range n {
		in := bigInstance(i, perService)
		b.putInstance(in.Ref(), &InstanceView{Instance: in, Rev: int64(i)})
	}
	return b.publish(int64(n), time.Time{})
}

func bigInstance(i, perService int) registry.Instance {
	return registry.Instance{
		NS: "default", Svc: fmt.Sprintf("svc-%d", i/perService), ID: fmt.Sprintf("i-%d", i), Node: fmt.Sprintf("h-%d", i%2000),
		Endpoints: []registry.Endpoint{
			{Name: "http", Proto: "tcp", Addr: fmt.Sprintf("10.%d.%d.%d", i>>16, i>>8&255, i&255), Port: 8080},
		},
	}
}

func BenchmarkOneChangeAt100k(b *testing.B) {
	for _, per := range []int{1, 50, 5000, 100000} {
		b.Run(fmt.Sprintf("%d_a_service", per), func(b *testing.B) {
			snap := big(100000, per)
			b.ReportAllocs()
			i := 0
			for b.Loop() {
				in := bigInstance(i%100000, per)
				bld := newBuilder(snap)
				bld.putInstance(in.Ref(), &InstanceView{Instance: in, Rev: snap.rev + 1})
				snap = bld.publish(snap.rev+1, time.Time{})
				i += 7919
			}
		})
	}
}

func BenchmarkColdListing100k(b *testing.B) {
	s := newStore()
	for i := range 100000 {
		in := bigInstance(i, 50)
		in.Normalize()
		in.Tags, in.Meta, in.Owner, in.Epoch = []string{"v2", "blue"}, map[string]string{"team": "x"}, in.Node, 42
		h := registry.Health{
			Status: registry.StatusPassing, Checks: map[string]registry.Status{"http": registry.StatusPassing},
		}
		for k, v := range map[string][]byte{in.Ref().InstanceKey(): in.Encode(), in.Ref().HealthKey(): h.Encode()} {
			s.kvs[k] = sdk.KV{Key: k, Value: v, ModRevision: 1}
		}
	}
	b.ReportAllocs()
	for b.Loop() {
		listed(b, s)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/100000, "ns/instance")
}

func BenchmarkLookup(b *testing.B) {
	snap := big(100000, 50)
	b.ReportAllocs()
	for b.Loop() {
		if snap.Service("default", "svc-1234") == nil {
			b.Fatal("not found")
		}
	}
}
