package inspect

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/rwlock"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

func expect(t *testing.T, want string, got ...any) {
	t.Helper()
	if got := strings.TrimSpace(fmt.Sprintln(got...)); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// A listing must contain exactly the keys that the same user can read individually with Range.
func TestFoldersListOnlyReadableKeys(t *testing.T) {
	slot.Parallel(t)
	rng := rand.New(rand.NewPCG(1, 2))
	word := func(n int) (s string) {
		for range n {
			s += []string{"a", "b", "/", "/", "0", "\xff", "\x00"}[rng.IntN(7)]
		}
		return s
	}
	root, ann := startMember(t).enableUsers("a/", "/b", "//0", "\xff")
	allowed, newest := map[string]bool{}, int64(0)
	for range 200 {
		key := word(1 + rng.IntN(5))
		newest = root.put(key, "v")
		_, err := ann.Get(t.Context(), key)
		allowed[key] = err == nil
		must.Get(root.Delete(t.Context(), word(3), clientv3.WithPrefix()))
	}
	for i := range 120 {
		who, folder, search, rev := []*member{root, ann}[i%2], word(rng.IntN(3)), word(rng.IntN(4)/3), 1+rng.Int64N(newest)
		want, total := map[string]int64{}, int64(0)
		for _, kv := range must.Get(root.Get(t.Context(), folder, clientv3.WithPrefix(), clientv3.WithRev(rev))).Kvs {
			key := string(kv.Key)
			if who == ann && !allowed[key] {
				continue
			}
			total++
			if search == "" {
				want[folder+strings.SplitAfter(key[len(folder):], "/")[0]]++
			} else if strings.Contains(key, search) {
				want[key]++
			}
		}
		got, q := map[string]int64{}, url.Values{"prefix": {folder}, "search": {search}, "rev": {fmt.Sprint(rev)}, "limit": {"7"}}
		for more := true; more; {
			list := get[keyList](who, "keys?"+q.Encode())
			for _, e := range list.Entries {
				got[string(e.Key)] += max(e.Count, 1)
			}
			expect(t, fmt.Sprint(total), list.Count)
			q["from"], more = []string{string(list.Next)}, list.Next != nil
		}
		if !maps.Equal(got, want) {
			t.Fatalf("%s, %q:\ngot  %#v\nwant %#v", who.user, q, got, want)
		}
	}
	deleted := slices.DeleteFunc(get[deletedList](root, "deleted").Entries, func(d deletedKey) bool { return !allowed[string(d.Key)] })
	expect(t, fmt.Sprint(max(1, len(deleted))), len(get[deletedList](ann, "deleted").Entries))
}

// kinds reduces an explanation to the Kind fields of its summary, events and bounds. The result has
// the form "summary(cause) | event+note | bound".
func kinds(e Explanation) string {
	var words []string
	for _, f := range e.Summary {
		words = append(words, f.Kind)
		if f.Cause != nil {
			words[len(words)-1] += "(" + f.Cause.Kind + ")"
		}
	}
	words = append(words, "|")
	for _, e := range e.Events {
		for _, n := range e.Notes {
			e.Kind += "+" + strings.TrimPrefix(n.Kind, "note.")
		}
		words = append(words, e.Kind)
	}
	words = append(words, "|")
	for _, b := range e.Bounds {
		words = append(words, b.Kind)
	}
	return strings.Join(words, " ")
}

func TestKeyHistoryEndsAtCompactionOrLimit(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	m.put("k", "a")
	m.put("k", "b")
	m.put("other", "")
	must.Get(m.Delete(t.Context(), "k"))
	explain := func(q string) string { return kinds(get[Explanation](m, "explain/key?name=k"+q)) }
	expect(t, "key.gone(key.deleted) | key.created key.overwritten key.deleted |", explain(""))
	expect(t, "key.gone(key.deleted) | key.overwritten key.deleted | bound.limit", explain("&limit=2"))
	expect(t, "key.unknown | |", explain("&at=1h"))
	h := get[versionList](m, "history?key=k&limit=2")
	expect(t, "true b 2", h.Versions[0].Deleted, string(h.Versions[1].Value), h.NextRev)
	expect(t, "3", get[Head](m, "revision?at="+h.Versions[1].By.Time.Format(time.RFC3339Nano)).Rev)
	must.Get(m.Compact(t.Context(), 4))
	expect(t, "key.gone(key.deleted) | key.written key.deleted | bound.compacted", explain(""))
	d := get[deletedList](m, "deleted").Entries[0]
	expect(t, "5 3 b delete", d.DeletedRev, d.LastRev, string(d.Preview), d.By.How)
	for route, want := range map[string]string{
		"keys?rev=3": "compacted", "keys?at=1h": "compacted", "keys?rev=99": "future", "leases?id=1": "no_lease", "dns?service=web": "no_dns",
	} {
		expect(t, "refused."+want, get[ErrorBody](m, route).Kind)
	}
	for _, route := range []string{
		"keys?rev=-1", "keys?limit=0", "keys?limit=1e99", "keys?flat=perhaps", "keys?prefx=a", "keys?rev=4&rev=5", "keys?rev=4&at=1s", "keys?prefix=%zz",
		"history", "leases?id=xyz", "top?depth=6", "top?sort=name", "may?action=fly&key=k", "explain/key?name=k&at=noon", "explain/service?name=a_b/",
	} {
		expect(t, route+" refused.parameter", route, get[ErrorBody](m, route).Kind)
	}
}

const record = `{"node":"h1","endpoints":[{"addr":"192.0.2.1","port":80}]}`

func TestServiceTimelineMatchesCatalog(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	a, b := registry.Ref{NS: "default", Svc: "web", ID: "a"}, registry.Ref{NS: "default", Svc: "web", ID: "b"}
	lease := must.Get(m.Grant(t.Context(), 600)).ID
	m.put(a.InstanceKey(), record, clientv3.WithLease(lease))
	m.put(b.InstanceKey(), record)
	m.put(registry.NodeOverrideKey("h2"), `{"admin":"drain"}`)
	m.put(fmt.Sprintf("%s%016x", registry.SuspectMark, int64(lease)), "{}")
	m.put(b.HealthKey(), `{"status":"CRITICAL","checks":{"db":"CRITICAL"},"reason":"secret"}`)
	rev := m.put(registry.ServiceKey("default", "web"), `{"protect_threshold":0.5}`)
	const summary = "service.serving instance.impaired(instance.suspect) instance.impaired(instance.check_failed) " +
		"suspect.protected service.probes_differ | "
	expect(t, summary+"instance.registered+dns_in instance.registered+dns_in instance.suspect+dns_out instance.check_failed+dns_out service.policy+dns_in+protected |",
		kinds(get[Explanation](m, "explain/service?name=web")))
	must.Get(m.Compact(t.Context(), rev))
	expect(t, summary+"| bound.compacted", kinds(get[Explanation](m, "explain/service?name=web")))
	m.put(a.InstanceKey(), "not JSON")
	expect(t, "service.serving instance.gone(service.unreadable) | service.unreadable+dns_out | bound.compacted",
		kinds(get[Explanation](m, "explain/service?name=web/a")))

	root, ann := m.enableUsers(strings.TrimSuffix(a.InstanceKey(), "a"))
	root.put(registry.NodeOverrideKey("h1"), `{"admin":"drain","reason":"secret"}`)
	for _, route := range []string{"explain/service?name=web", "service?name=web"} {
		for _, hidden := range []string{"secret", "127.0.0.1"} {
			sees := func(who *member) bool { return strings.Contains(string(get[json.RawMessage](who, route)), hidden) }
			expect(t, hidden+" true false", hidden, sees(root), sees(ann))
		}
	}
	must.Get(root.UserRevokeRole(t.Context(), "ann", "ann"))
	expect(t, "refused.permission", get[ErrorBody](ann, "explain/service?name=web").Kind)
}

func TestTheRecipesAndEtcdsLocksAreRecognised(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	s := must.Get(sdk.NewSession(ctx, c))
	if err := concurrency.NewMutex(must.Get(concurrency.NewSession(m.Client)), "/a/lock").Lock(ctx); err != nil {
		t.Fatal(err)
	}
	must.Get(election.New(s, "/b/leader").Campaign(ctx, []byte("me")))
	for range 2 {
		must.Get(rwlock.New(s, "/b/rw").RLock(ctx))
		must.Get(semaphore.New(s, "/b/sem", 5).Acquire(ctx, 2))
	}
	held := must.Get(m.Get(ctx, "/")).Header.Revision
	go lock.NewMutex(s, "/a/lock").Lock(ctx)
	go rwlock.New(s, "/b/rw").Lock(ctx)
	go semaphore.New(s, "/b/sem", 5).Acquire(ctx, 2)
	// Each waiter's key is written twice: it is created, and then moved to the client's short
	// lease.
	m.awaitWrites("/", held, 6)
	q := queue.New(c, "/b/mail")
	must.Get(q.Put(ctx, queue.Message{}, queue.Message{}, queue.Message{}, queue.Message{Delay: time.Hour}))
	item := must.Get(must.Get(q.Join(ctx, s)).Claim(ctx))
	must.Get(queue.New(c, "/a/idle").Put(ctx, queue.Message{}))
	must.Get(m.Grant(ctx, 600))

	locks := func(who *member, q string) (all []string) {
		for _, l := range get[lockList](who, "locks"+q).Locks {
			all = append(all, fmt.Sprintf("%s %s %d+%d %t", l.Name, l.Kind, len(l.Holders), len(l.Waiters), l.Holders[0].Etcd))
		}
		return all
	}
	expect(t, "[/a/lock lock 1+1 true /b/leader election 1+0 false /b/rw rwlock 2+1 false /b/sem semaphore 2+1 false]", locks(m, ""))
	expect(t, "[/b/rw rwlock 2+1 false]", locks(m, "?elections=none&from=/b&limit=1"))
	if story := string(get[json.RawMessage](m, "explain/lock?name=/a/lock")); strings.Contains(story, fmt.Sprintf("/a/lock/%x-", s.Lease())) {
		t.Errorf("a parked waiter is named by its key instead of its client: %s", story)
	}
	mail := get[queueList](m, "queues").Queues[1]
	expect(t, "/b/mail 2 1 1 1", string(mail.Name), mail.Ready, mail.Claimed, mail.Delayed, mail.Consumers)
	expect(t, fmt.Sprintf("%s %d %016x", item.ID, item.Token().Revision, s.Lease()), mail.Holders[0].Item, mail.Holders[0].Token, mail.Holders[0].Lease)
	go must.Get(queue.New(c, "/b/none").Join(ctx, s)).Claim(ctx)
	m.awaitWrites("/b/none/waiting/", held, 1)
	expect(t, mail.Holders[0].By.Address, get[queueList](m, "queues?prefix=/b/none").Queues[0].Waiters[0].By.Address)

	root, ann := m.enableUsers("/a/")
	expect(t, "[/a/lock lock 1+1 true]", locks(ann, ""))
	leases := get[leaseList](ann, "leases")
	expect(t, "1 true 7", leases.Count, *leases.Leases[0].Remaining > 0, get[leaseList](root, "leases").Count)
	expect(t, "false true", leases.Leases[0].Writable, get[leaseList](root, "leases").Leases[0].Writable) // ann may only read
	expect(t, "1", get[queueList](ann, "queues").Count)
	must.Get(root.Delete(ctx, "/a/idle/", clientv3.WithPrefix()))
	expect(t, "0", get[queueList](ann, "queues").Count)
}

func TestMayNamesTheRoleThatDecides(t *testing.T) {
	slot.Parallel(t)
	root, _ := startMember(t).enableUsers("/a/")
	for q, want := range map[string]string{
		"user=ann&key=/a/k":              "true may.granted [ann]",
		"user=ann&key=/a/&prefix=true":   "true may.granted [ann]",
		"user=ann&key=/a&prefix=true":    "false may.partly [ann]",
		"user=ann&key=/a/k&action=write": "false may.denied []",
		"user=ann&action=admin":          "false may.not_root []",
		"action=admin":                   "true may.root [root]",
	} {
		v := get[permissionAnswer](root, "may?"+q)
		expect(t, q+" "+want, q, v.Allowed, v.Why.Kind, v.Roles)
	}
	expect(t, "refused.no_user", get[ErrorBody](root, "may?user=eve&key=k").Kind)
}

func TestParseTime(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.FixedZone("", 3600))
	for typed, want := range map[string]string{
		"10m": "03-02 10:50", "2h ago": "03-02 09:00", "11:30": "03-02 10:30", "14:05:00": "03-01 13:05",
		"2026-02-01": "01-31 23:00", "2026-02-01T08:00:00Z": "02-01 08:00",
	} {
		expect(t, want, must.Get(moment.ParseTime(typed, now)).UTC().Format("01-02 15:04"))
	}
}
