package consul

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

// populate makes the given number of unrelated writes, then writes one instance and one key.
func (r *rig) populate(m *membertest.Member, others int, value string) {
	c := m.Client(r.T)
	for range others {
		must.Get(c.Put(r.Context(), "/other", nil))
	}
	must.Get(c.Put(r.Context(), "app/a", []byte(value)))
	golden.Write(r.T, c, "inst "+value+"/a 10.0.0.1:80")
	golden.Write(r.T, c, "inst web/a 10.0.0.1:80 tags="+value)
}

// The method immediately sends a request and checks that it is answered without blocking.
func (r *rig) immediately(line string) answer {
	r.Helper()
	began := time.Now()
	a := r.do(line)
	if took := time.Since(began); took > time.Second {
		r.Errorf("%s blocked for %v", line, took)
	}
	return a
}

func TestAnIndexOfAnEarlierBootstrapNeverBlocks(t *testing.T) {
	paths := map[string]string{
		"health/service/web?": `"new"`, failingOver: `"new"`, "catalog/services?": `"new"`, "health/state/any?": `"new"`,
		"kv/app/a?raw&": "=new", "kv/app/?recurse&": `"bmV3"`,
	}
	for name, others := range map[string]int{"lower": 2, "equal": 5, "higher": 8} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				r.populate(r.member, 5, "old")
				held, open := map[string]answer{}, map[string]chan answer{}
				for path := range paths {
					held[path] = r.do("GET " + path)
				}
				next := membertest.Open(r.T)
				r.populate(next, others, "new")
				for path := range paths {
					open[path] = r.watch(path)
				}
				r.connect(next)
				r.pass(noticed)
				r.do("PUT kv/app/a?cas="+held["kv/app/a?raw&"].index()+" lost").is(200, "=false")
				for path, want := range paths {
					r.woken(open[path]).is(200)
					// Simulate another client that reads from the new cluster before the original
					// client does.
					r.do("GET "+path).is(200, want)
					r.immediately("GET "+path+"index="+held[path].index()).is(200, want).after(held[path])
					open[path] = r.watch(path)
				}
				index := r.do("GET kv/app/a?raw").index()
				r.do("GET kv/app/a").is(200, `"ModifyIndex":`+index)
				r.do("PUT kv/app/a?flags=7&cas="+index+" newer").is(200, "=true")
				r.do("GET kv/app/a").is(200, `"Flags":7`)
				r.write("inst web/b 10.0.0.2:80")
				for path := range paths {
					r.woken(open[path]).is(200)
				}
			})
		})
	}
}

func TestARestoreIsReportedAndItsRetainedServicesAreStale(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.populate(r.member, 0, "old")
		backup := r.member.View()
		r.do("PUT kv/app/a lost").is(200)
		r.write("inst db/a 10.0.0.5:80")
		key, db := r.do("GET kv/app/a"), r.do("GET health/service/db")
		r.member.Replace(r.T, backup, restore.Options{AdvanceRevision: true})
		r.pass(noticed)

		r.immediately("GET kv/app/a?raw&index="+key.index()).is(200, "=old")
		r.blocked(r.watch("kv/app/a?"))
		r.do("GET health/service/web").is(200, "10.0.0.1").current()
		db = r.immediately("GET health/service/db?index="+db.index()).is(200, "10.0.0.5").aged(time.Millisecond, 2*noticed).after(db)
		r.do("GET health/service/db?failover").is(200, "10.0.0.5").aged(time.Millisecond, 2*noticed)
		list := r.do("GET catalog/services").is(200, `"db"`).aged(time.Millisecond, 2*noticed)

		one, all := r.watch("health/service/db?"), r.watch("catalog/services?")
		r.pass(r.cfg.MaxStale) // the retained instances are dropped, with no write to the store
		r.woken(one).is(200, "=[]").current().after(db)
		r.woken(all).is(200, `!"db"`).current().after(list)
	})
}

func TestNumberingOffsetsOnlyRevisionsThatMayRepeat(t *testing.T) {
	id := func(lineage, history uint64) string { return historyid.ID{Lineage: lineage, History: history}.String() }
	var n numbering
	for i, step := range []struct {
		history   string
		rev, want int64
	}{
		{"", 5, 0},
		{id(1, 1), 10, 0},    // an upgraded member reports a history ID
		{"", 10, 0},          // etcd reports no history ID
		{id(1, 2), 100, 0},   // a restore that continues at a higher revision
		{id(1, 3), 100, 100}, // a restore that repeats a revision
		{id(1, 3), 110, 100}, // the same history ID
		// a newly bootstrapped cluster, whose existing keys may have any revision
		{id(2, 4), 1000, 210},
	} {
		if got := n.observe(step.history, step.rev); got != step.want {
			t.Errorf("step %d: offset %d, want %d", i, got, step.want)
		}
	}
	if got := fmt.Sprint(n.current(id(2, 5))); got != "210 false" {
		t.Errorf("current for another history = %s", got)
	}
}

func TestAChangeWithoutARevisionRaisesTheIndex(t *testing.T) {
	var x indexes
	web := topic{oneService, catalog.ServiceName{NS: "default", Name: "web"}}
	snap := catalog.NewSnapshot(5, registry.Instance{NS: "default", Svc: "web", ID: "a"})
	for want := int64(6); want <= 7; want++ {
		x.advance(catalog.Change{Old: snap, New: snap, Services: []catalog.ServiceName{web.service}})
		if got := x.stateOf(nil, web).index; got != want || x.numbers.highest != want {
			t.Errorf("the index is %d and the highest %d, want %d", got, x.numbers.highest, want)
		}
	}
}
