package catalog

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
)

func TestOrderedMatchesTheModel(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var set ordered[int]
	model := map[int]bool{}
	for round := range 60 {
		before, was, e := set, slices.Sorted(maps.Keys(model)), new(edit)
		for range 50 {
			k := r.IntN(500)
			compare := func(v int) int { return cmp.Compare(v, k) }
			if _, ok := set.get(compare); ok != model[k] {
				t.Fatalf("get(%d) = %t", k, ok)
			}
			if r.IntN(30) > round {
				set.set(e, k, compare)
				model[k] = true
			} else {
				set.remove(e, compare)
				delete(model, k)
			}
		}
		if !slices.Equal(slices.Collect(set.all()), slices.Sorted(maps.Keys(model))) || !slices.Equal(slices.Collect(before.all()), was) {
			t.Fatalf("round %d: the set is wrong, or its snapshot has changed", round)
		}
	}
}

// A framePlayer applies frames to a follower that has no stream.
type framePlayer struct {
	tb      testing.TB
	c       *Catalog
	s       *session
	cluster *follow.Cluster
}

func newFramePlayer(tb testing.TB, topics ...Topic) *framePlayer {
	p := &framePlayer{tb: tb, c: newCatalog(Config{Follow: FollowUsed}), cluster: &follow.Cluster{History: "h"}}
	u := &follower{c: p.c, ctx: tb.Context()}
	p.c.follower, u.mu.subs = u, map[Topic]*subscription{}
	u.pin(append(topics, Topic{kind: kindBase}))
	p.reconnect()
	return p
}

// reconnect starts a new session, which awaits the base topic and those with content.
func (p *framePlayer) reconnect() {
	p.s = &session{u: p.c.follower}
	for t, sub := range p.s.u.mu.subs {
		if sub.answered, sub.awaited = false, sub.state != nil || t.kind == kindBase; sub.awaited {
			p.s.awaited++
		}
	}
}

func (p *framePlayer) play(rev int64, updates ...follow.Update) *Snapshot {
	if err := p.s.apply(&follow.Frame{Rev: rev, Cluster: p.cluster, Current: true, Updates: updates}, time.Now()); err != nil {
		p.tb.Fatal(err)
	}
	return p.c.Snapshot()
}

var emptyBase = follow.Update{Topic: follow.Topic{Kind: follow.BaseTopic}, Mode: follow.Complete, Digest: follow.EmptyDigest}

// serviceUpdate returns an update with n instances of a service.
func serviceUpdate(name string, mode follow.Mode, digest uint64, rev int64, n int) follow.Update {
	u := follow.Update{Topic: ServiceTopic("", name).wire(), Mode: mode, Digest: digest, Rev: rev}
	for i := range n {
		id := fmt.Sprint(name, "-", i)
		_, value := inst("default", name, id, id)
		key := follow.Key{Kind: follow.Instance, NS: "default", Svc: name, ID: id}
		u.Records = append(u.Records, follow.Record{Key: key, Value: []byte(value), Serving: true, Addr: "10.0.0.1", Rev: rev, Lease: int64(digest)})
	}
	return u
}

func TestServiceRevNeverFallsWhenMembersDisagree(t *testing.T) {
	p := newFramePlayer(t, ServiceTopic("", "web"), ServiceTopic("", "db"))
	first := p.play(50, emptyBase, serviceUpdate("web", follow.Complete, 1, 40, 1), serviceUpdate("db", follow.Complete, 1, 40, 1))

	// The next member has lower revisions, and paces its answers.
	p.reconnect()
	if s := p.play(60, emptyBase, serviceUpdate("web", follow.Unchanged, 1, 7, 0)); s != first {
		t.Errorf("revision %d was published before all topics had reached it", s.Rev())
	}
	s := p.play(61, serviceUpdate("db", follow.Complete, 2, 8, 2))
	if web, db := s.ServiceRev("", "web"), s.ServiceRev("", "db"); web != first.ServiceRev("", "web") || db <= first.ServiceRev("", "db") {
		t.Errorf("the unchanged service is at %d and the changed one at %d", web, db)
	}
	if after := p.play(62, serviceUpdate("web", follow.Delta, 3, 9, 2)); after.ServiceRev("", "web") <= s.ServiceRev("", "web") {
		t.Errorf("a change left the revision at %d", after.ServiceRev("", "web"))
	}
}

func TestKnowsDoesNotAllocate(t *testing.T) {
	s := newFramePlayer(t, ServiceTopic("", "web")).play(1, emptyBase, serviceUpdate("web", follow.Complete, 1, 1, 1))
	ip := netip.MustParseAddr("10.0.0.1")
	if n := testing.AllocsPerRun(10, func() {
		if !s.Knows(ServiceTopic("", "web")) || s.Knows(AddrTopic("", ip)) || s.Service("", "web") == nil {
			t.Error("the snapshot knows the wrong topics")
		}
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

// FuzzUsedEntry checks that whatever entry is accepted can be served and saved again.
func FuzzUsedEntry(f *testing.F) {
	u := serviceUpdate("web", follow.Complete, 1, 1, 2)
	items := applyUpdate(nil, &u)
	kept := []retainedEntry{{[]byte(items[0].raw), time.Unix(1, 0)}}
	seed := usedContent{cluster: &follow.Cluster{DC: "us"}, topics: map[Topic]savedTopic{
		ServiceTopic("", "web"): {known: true, digest: 1, items: items},
		ServiceTopic("", "old"): {known: true, retained: kept},
		NodeTopic("", "h1"):     {known: true, items: items[:1]},
	}}
	entry, _ := seed.encodeEntry(new(usedContent))
	f.Add(entry)
	f.Fuzz(func(t *testing.T, entry []byte) {
		c := usedContent{topics: map[Topic]savedTopic{}}
		if c.applyEntry(entry) != nil {
			return
		}
		again := usedContent{topics: map[Topic]savedTopic{}}
		entry, _ = c.encodeEntry(new(usedContent))
		if err := again.applyEntry(entry); err != nil || len(again.topics) != len(c.topics) {
			t.Fatalf("%d topics are read back as %d: %v", len(c.topics), len(again.topics), err)
		}
		d := new(follower).newDraft()
		for _, saved := range c.topics {
			d.site("").retainEntries(saved.retained, 1)
		}
		for topic, saved := range c.topics {
			d.put(&topicState{sub: &subscription{topic: topic}, items: saved.items})
		}
		d.finish(nil)
	})
}

// BenchmarkFollowedChange applies one changed instance to a catalog with 20 services of 20 instances.
// It also reports the memory of a further catalog in the same process.
func BenchmarkFollowedChange(b *testing.B) {
	var topics []Topic
	updates := []follow.Update{emptyBase}
	for i := range 20 {
		topics = append(topics, ServiceTopic("", fmt.Sprint("s", i)))
		updates = append(updates, serviceUpdate(fmt.Sprint("s", i), follow.Complete, 1, 1, 20))
	}
	heap := func() uint64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	players := make([]*framePlayer, 201)
	var before uint64
	for i := range players {
		players[i] = newFramePlayer(b, topics...)
		players[i].play(1, updates...)
		if i == 0 {
			before = heap()
		}
	}
	each := float64(heap()-before) / float64(len(players)-1)
	b.ReportAllocs()
	for rev := int64(2); b.Loop(); rev++ {
		players[0].play(rev, serviceUpdate("s0", follow.Delta, uint64(rev), rev, 1))
	}
	b.ReportMetric(each, "B/catalog")
	runtime.KeepAlive(players)
}

// fleetUpdates returns the topics and updates for the first services of a fleet, and for the nodes
// and addresses of its first instances.
func fleetUpdates(services, places int) (topics []Topic, updates []follow.Update) {
	f := testFleet{instances: 17_200}
	records := map[Topic][]follow.Record{}
	for n := range f.instances {
		instance, health := f.records(n, 1)
		_, ref, _ := registry.ParseKey(instance.Key)
		in, _ := registry.DecodeInstance(ref, instance.Value)
		r := follow.Record{
			Kind: follow.Instance, NS: ref.NS, Svc: ref.Svc, ID: ref.ID,
			Value: instance.Value, Health: health.Value, Lease: instance.Lease, Serving: true, Addr: in.Endpoints[0].Addr, Rev: 1,
		}
		for i, t := range []Topic{ServiceTopic(ref.NS, ref.Svc), NodeTopic("", in.Node), AddrTopic("", netip.MustParseAddr(r.Addr))} {
			if records[t] == nil && (i == 0 && n/20 < services || i > 0 && n < places) {
				topics = append(topics, t)
			}
			records[t] = append(records[t], r)
		}
	}
	for _, t := range topics {
		updates = append(updates, follow.Update{Topic: t.wire(), Mode: follow.Complete, Digest: 1, Rev: 1, Records: records[t]})
	}
	return topics, append(updates, emptyBase)
}

// BenchmarkFollowedLookup looks up one service. It also reports the live heap of the only catalog
// in a process, which includes the records. Run each case in a process of its own.
func BenchmarkFollowedLookup(b *testing.B) {
	for _, size := range []struct{ services, places int }{{5, 1}, {20, 1}, {100, 1}, {20, 100}} {
		b.Run(fmt.Sprintf("%d_services_%d_nodes", size.services, size.places), func(b *testing.B) {
			topics, updates := fleetUpdates(size.services, size.places)
			encoded := (&follow.Frame{Updates: updates}).Append(nil)
			before := liveHeap()
			f, _ := follow.DecodeFrame(encoded)
			s := newFramePlayer(b, topics...).play(1, f.Updates...)
			used := liveHeap() - before
			b.ReportAllocs()
			for b.Loop() {
				if !s.Knows(ServiceTopic("", "service-0003")) || s.Service("", "service-0003") == nil {
					b.Fatal("not found")
				}
			}
			b.ReportMetric(used, "B/catalog")
			runtime.KeepAlive(encoded)
		})
	}
}
