package consul

import (
	"compress/gzip"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/must"
)

// These tests guard against known bugs of Consul and of other implementations of its API.

func TestChangeWakesOnlyItsWatchersAndCheckOutputWakesNone(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.register("db", "")
		r.do("PUT agent/check/fail/service:web?note=one").is(200)
		web, db, absent := r.watch("health/service/web?"), r.watch("health/service/db?"), r.watch("health/service/new?")
		list, state := r.watch("catalog/services?"), r.watch("health/state/any?")
		r.do("PUT agent/check/fail/service:web?note=two").is(200)
		r.do("PUT kv/a 1").is(200)
		r.blocked(web, db, absent, list, state)
		r.do("PUT agent/check/pass/service:web").is(200)
		r.woken(web).is(200, "!critical")
		r.woken(state).is(200, "!critical")
		r.blocked(db, absent, list)
		// The index of the service list must increase on this change, because the Gloo gateway
		// relies on that.
		r.register("web", `,"Meta":{"a":"b"}`)
		r.woken(list).is(200, `={"db":[],"web":[]}`)
		r.do("PUT agent/service/deregister/db").is(200)
		r.woken(db).is(200, "=[]")
		r.blocked(absent)
		r.register("new", "")
		r.woken(absent).is(200, `"ID":"new"`)
	})
}

func TestWatchersShareOneEncodingAndLimitIsReported(t *testing.T) {
	inBubble(t, func(r *rig) {
		var built atomic.Int64
		api := r.api.Load()
		api.routes = append(api.routes, route{method: "GET", path: "counted", serve: func(a *API, q *request) error {
			return a.lookup(q, read{topic{kind: allRecords}, everything, func(selection) (any, error) { return built.Add(1), nil }})
		}})
		index, done := r.do("GET counted").index(), make(chan answer, 1500)
		for i := range cap(done) {
			go func() { done <- r.do(fmt.Sprintf("GET counted?index=%s&wait=%ds", index, 100+i)) }()
		}
		r.blocked(done)
		room := api.freeSlots.Swap(0)
		r.do("GET counted").is(429, "concurrent requests")
		api.freeSlots.Store(room)
		long := strings.Repeat("x", 8000)
		r.register("web", fmt.Sprintf(`,"Meta":{"a":%q,"b":%q,"c":%q}`, long, long, long))
		for range cap(done) {
			(<-done).is(200, "=2")
		}
		unzipped := must.Get(io.ReadAll(
			must.Get(gzip.NewReader(r.do("GET health/service/web", "Accept-Encoding", "gzip").Body)),
		))
		r.do("GET health/service/web").is(200, "="+string(unzipped))
		if len(api.indexes.waiting) > 0 {
			r.Errorf("left waiting: %v", api.indexes.waiting)
		}
	})
}

func TestUnusualKeysAreAccepted(t *testing.T) {
	inBubble(t, func(r *rig) {
		keys := []string{"traefik/qmslkjdfmqlskdjfmqlksjazçueznbvbwzlkajzebvkwjdcqmlsfj", "a//b", "a/b", "a/../b", "b", "a%20b%3F", "dir/", "%FF"}
		for _, key := range keys {
			r.do("GET kv/"+key).is(404, "=")
			r.do("PUT kv/"+key+" "+key).is(200, "=true")
			r.do("GET kv/"+key+"?raw").is(200, "="+key)
		}
	})
}

func TestListCatalogAndHealthAreConsistent(t *testing.T) {
	inBubble(t, func(r *rig) {
		for i := range 10 {
			name, list := fmt.Sprint("s", i), r.watch("catalog/services?")
			go r.register(name, "")
			(<-list).is(200, name)
			r.do("GET catalog/service/"+name).is(200, `"ServiceName":"`+name)
			r.do("GET health/service/"+name+"?passing").is(200, `"Service":"`+name)
		}
		r.pass(time.Second)
	})
}

func TestTagWithCommaIsOneTagAndMetaIsReturned(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", `,"Tags":["a,b"],"Meta":{"list":"a,b"}`)
		r.do("GET health/service/web?tag=a,b").is(200, `"Tags":["a,b"]`, `"Meta":{"list":"a,b"}`)
		r.do("GET health/service/web?tag=a").is(200, "=[]")
	})
}

func TestHeartbeatsWorkAfterRestartWithoutReregistering(t *testing.T) {
	inBubble(t, func(r *rig) {
		for _, name := range []string{"web", "db", "gone"} {
			r.register(name, "")
		}
		r.do("PUT agent/service/maintenance/db?enable=true&reason=disk").is(200)
		r.do("PUT agent/service/deregister/gone").is(200)
		// Try one downtime that is shorter than the lease TTL, and one that is longer.
		for _, down := range []time.Duration{0, time.Minute} {
			r.stop()
			r.pass(down)
			r.start()
			r.do("PUT agent/check/pass/service:web").is(200)
			r.do("GET health/service/web?passing").is(200, `"ID":"web"`)
			r.do("GET health/service/db?passing").is(200, "=[]")
			r.do("GET agent/checks").is(200, `"Notes":"disk"`, "!gone")
		}
	})
}

func TestUnknownResultIsNeverAnEmptyList(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.cfg.Client.Close()
		r.pass(20 * time.Second)
		if h := r.do("GET health/service/web").is(200, `"ID":"web"`).Header(); h.Get("X-Consul-KnownLeader") != "false" || len(h.Get("X-Consul-LastContact")) != 5 {
			r.Errorf("the headers do not report the age: %v", h)
		}
		r.do("GET health/service/web?consistent").is(500, "No cluster leader")
		r.do("GET kv/a").is(500)
		r.pass(time.Minute)
		r.do("GET health/service/web").is(500, "--max-stale")
		r.stop()
		r.start()
		r.do("GET health/service/web").is(500, "not reached the cluster")
	})
}

func TestWaitTimeoutKeepsIndexAndForeignIndexReturnsImmediately(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.register("web", "")
		r.do("PUT kv/a 1")
		for _, path := range []string{"health/service/web?", "health/service/none?", "kv/a?", "kv/none?", "kv/a?recurse&"} {
			index := r.do("GET kv/none").index()
			r.do("PUT kv/other 1")
			began := time.Now()
			a := r.do("GET " + path + "wait=16s&index=" + index)
			if took := time.Since(began); a.index() != index || took < 15*time.Second || took > 16*time.Second {
				r.Errorf("%s: index %s after %v, want %s", path, a.index(), took, index)
			}
			for _, foreign := range []string{"-1", "999999"} {
				began = time.Now()
				if got := must.Get(strconv.Atoi(r.do("GET " + path + "index=" + foreign).index())); got < 1 ||
					got > 100 || time.Since(began) > time.Second {
					r.Errorf("%s from %s: index %d after %v", path, foreign, got, time.Since(began))
				}
			}
		}
		web := r.watch("health/service/web?")
		r.api.Load().Changed(catalog.Change{Old: r.cfg.Catalog.Snapshot(), New: catalog.NewSnapshot(1), Resync: true})
		if index := r.woken(web).is(200, "=[]").index(); index != "1" {
			r.Errorf("index %s after a restore", index)
		}
	})
}
