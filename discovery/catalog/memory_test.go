package catalog

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A testFleet describes a registry with 20 instances for each service and 17 for each node.
type testFleet struct {
	instances int
	// ownMeta gives each instance a metadata value that no other instance has, and ownAddr an
	// address of its own, as in a container network.
	ownMeta, ownAddr bool
}

func (f testFleet) records(n int, rev int64) (instance, health sdk.KV) {
	service, node := n/20, n*7919%(f.instances*10/172)
	host := fmt.Sprintf("host-%05d", node)
	in := registry.Instance{
		NS: "default", Svc: fmt.Sprintf("service-%04d", service), ID: fmt.Sprintf("service-%04d-%s-%d", service, host, n%20), Node: host,
		Version: fmt.Sprint("1.4.", rev%3), Tags: []string{"http", fmt.Sprint("team-", service%40), fmt.Sprint("shard-", n%4)},
		Meta: map[string]string{
			"env": "production", "owner": fmt.Sprint("team-", service%40),
			"commit": fmt.Sprintf("%012x", service*104729),
		},
		Endpoints: []registry.Endpoint{
			{Name: "http", Addr: fmt.Sprintf("10.1.%d.%d", node/250, node%250), Port: uint32(8000 + n%20)},
		},
		Owner: "agent/" + host, Epoch: 1, Hostname: host + ".example.net", StartUnixMS: 1e12 + int64(n),
		Locality: registry.Locality{Region: "eu-west", Zone: fmt.Sprint("eu-west-", node%3)},
	}
	if f.ownMeta {
		in.Meta["pod"] = in.ID
	}
	if f.ownAddr {
		in.Endpoints[0].Addr = fmt.Sprintf("10.%d.%d.%d", 2+n>>16, n>>8&255, n&255)
	}
	in.Normalize()
	h := registry.Health{
		Status: registry.StatusPassing, SinceUnixMS: 1e12 + rev,
		Checks: map[string]registry.Status{"http": registry.StatusPassing},
	}
	lease := int64(node + 1)
	return sdk.KV{Key: in.Ref().InstanceKey(), Value: in.Encode(), ModRevision: rev, Lease: lease},
		sdk.KV{Key: in.Ref().HealthKey(), Value: h.Encode(), ModRevision: rev, Lease: lease}
}

// list applies a listing of the fleet at revision 1.
func (f testFleet) list(m *mirror) {
	var kvs []sdk.KV
	for n := range f.instances {
		instance, health := f.records(n, 1)
		kvs = append(kvs, instance, health)
	}
	slices.SortFunc(kvs, func(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) })
	m.Begin(true)
	for _, kv := range kvs {
		m.Apply(sdk.Event{KV: kv})
	}
	m.Commit(1)
}

func liveHeap() float64 {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return float64(s.HeapAlloc)
}

// BenchmarkBytesPerInstance reports the live heap after a listing, and again after as many
// instances have been replaced as there are.
func BenchmarkBytesPerInstance(b *testing.B) {
	for name, f := range map[string]testFleet{"Usual": {}, "OwnMeta": {ownMeta: true}, "OwnAddr": {ownAddr: true}} {
		b.Run(name, func(b *testing.B) {
			f.instances = 172_000
			if testing.Short() {
				f.instances = 17_200
			}
			for b.Loop() {
				before, m := liveHeap(), newMirror(newCatalog(Config{}))
				f.list(m)
				b.ReportMetric((liveHeap()-before)/float64(f.instances), "listed-B/instance")
				rnd := rand.New(rand.NewPCG(1, 1))
				for rev := int64(2); rev < int64(f.instances); rev++ {
					instance, health := f.records(rnd.IntN(f.instances), rev)
					m.Begin(false)
					m.Apply(sdk.Event{Type: sdk.Delete, KV: health})
					m.Apply(sdk.Event{Type: sdk.Delete, KV: instance})
					m.Apply(sdk.Event{KV: instance})
					m.Apply(sdk.Event{KV: health})
					m.Commit(rev)
				}
				b.ReportMetric((liveHeap()-before)/float64(f.instances), "churned-B/instance")
				runtime.KeepAlive(m)
			}
		})
	}
}

func BenchmarkSuspectMark(b *testing.B) {
	m := newMirror(newCatalog(Config{}))
	testFleet{instances: 172_000}.list(m)
	b.ReportAllocs()
	for rev := int64(2); b.Loop(); rev++ {
		m.Begin(false)
		m.Apply(sdk.Event{KV: sdk.KV{Key: fmt.Sprintf("%s%x", registry.SuspectMark, 1+rev%10_000), ModRevision: rev}})
		m.Commit(rev)
	}
}

func BenchmarkChangeInServiceOf5000(b *testing.B) {
	m := newMirror(newCatalog(Config{}))
	record := func(n, rev int64) sdk.Event {
		in := registry.Instance{
			NS: "default", Svc: "web", ID: fmt.Sprint("web-", n), Node: fmt.Sprint("host-", n), Version: fmt.Sprint(rev),
			Endpoints: []registry.Endpoint{{Name: "http", Addr: fmt.Sprintf("10.1.%d.%d", n/250, n%250), Port: 80}},
		}
		return sdk.Event{KV: sdk.KV{Key: in.Ref().InstanceKey(), Value: in.Encode(), ModRevision: rev, Lease: n + 1}}
	}
	m.Begin(true)
	for n := range int64(5000) {
		m.Apply(record(n, 1))
	}
	m.Commit(1)
	b.ReportAllocs()
	for rev := int64(2); b.Loop(); rev++ {
		m.Begin(false)
		m.Apply(record(rev%5000, rev))
		m.Commit(rev)
	}
}

func TestListingAgainSharesUnchangedInstances(t *testing.T) {
	t.Parallel()
	m, f := newMirror(newCatalog(Config{})), testFleet{instances: 172}
	f.list(m)
	old := m.c.Snapshot()
	old.fromFile = true // services are not shared with a snapshot from a file
	f.list(m)
	for v := range m.c.Snapshot().Services("") {
		if !slices.Equal(v.Instances, old.Service(v.NS, v.Name).Instances) {
			t.Fatalf("the instances of %s were copied", v.Name)
		}
	}
}

func TestSharedRecordsEqualTheDecodedOnes(t *testing.T) {
	t.Parallel()
	for _, f := range []testFleet{{instances: 344}, {instances: 344, ownMeta: true, ownAddr: true}} {
		m := newMirror(newCatalog(Config{}))
		f.list(m)
		for n := range f.instances {
			instance, health := f.records(n, 1)
			_, ref, _ := registry.ParseKey(instance.Key)
			v := m.c.Snapshot().Instance(ref.NS, ref.Svc, ref.ID)
			if string(v.Instance.Encode()) != string(instance.Value) || string(v.Health.Encode()) != string(health.Value) {
				t.Fatalf("%s is %s with %s", instance.Value, v.Instance.Encode(), v.Health.Encode())
			}
		}
	}
}

func TestSuspectMarksReachExactlyTheInstancesOfTheirLeases(t *testing.T) {
	t.Parallel()
	rnd, m := rand.New(rand.NewPCG(1, 1)), newMirror(newCatalog(Config{}))
	m.Begin(true)
	m.Commit(1)
	suspect := map[int64]bool{}
	for rev := int64(2); rev < 1500; rev++ {
		m.Begin(false)
		for range 1 + rnd.IntN(3) {
			lease := rnd.Int64N(4)
			in := registry.Instance{
				NS: "a", Svc: fmt.Sprint("s", rnd.IntN(2)), ID: fmt.Sprint(rnd.IntN(4)),
				Node: []string{"", "n1", "n2", "a/s0"}[rnd.IntN(4)], Worker: rnd.IntN(3) == 0,
			}
			ev := sdk.Event{Type: sdk.EventType(rnd.IntN(3) / 2), KV: sdk.KV{Key: in.Ref().InstanceKey(), Value: in.Encode(), ModRevision: rev, Lease: lease}}
			if lease != 0 && rnd.IntN(3) == 0 {
				ev.KV.Key, suspect[lease] = fmt.Sprintf("%s%x", registry.SuspectMark, lease), ev.Type == sdk.Put
			}
			m.Apply(ev)
		}
		m.Commit(rev)
		var leased int32
		for v := range m.c.Snapshot().Services("") {
			for _, i := range v.WithWorkers() {
				if i.Suspect != suspect[i.Lease] {
					t.Fatalf("revision %d: %+v, want suspect %v", rev, i, suspect[i.Lease])
				}
				leased += int32(min(i.Lease, 1))
			}
		}
		if m.leases.tree != nil {
			for _, use := range m.leases.tree.Items() {
				leased -= use.count
			}
		}
		if leased != 0 {
			t.Fatalf("revision %d: the index is off by %d instances", rev, leased)
		}
	}
}
