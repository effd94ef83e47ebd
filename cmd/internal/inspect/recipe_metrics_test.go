package inspect

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// scrape returns the sorted series whose names begin with "muster_" and one of the prefixes.
func (m *member) scrape(prefixes ...string) (series []string) {
	q := must.Get(http.NewRequestWithContext(m.tb.Context(), http.MethodGet, m.url+"/metrics", nil))
	if m.user != "" {
		q.SetBasicAuth(m.user, m.user)
	}
	r := must.Get(http.DefaultClient.Do(q))
	defer r.Body.Close()

	for line := range strings.Lines(string(must.Get(io.ReadAll(r.Body)))) {
		line, ok := strings.CutPrefix(line, "muster_")
		if ok && slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(line, p) }) {
			series = append(series, strings.TrimSpace(line))
		}
	}
	slices.Sort(series)
	return series
}

func (m *member) putAll(pairs ...string) {
	for batch := range slices.Chunk(pairs, 200) {
		var ops []clientv3.Op
		for pair := range slices.Chunk(batch, 2) {
			ops = append(ops, clientv3.OpPut(pair[0], pair[1]))
		}
		must.Get(m.Txn(m.tb.Context()).Then(ops...).Commit())
	}
}

// startWithAPI also returns an API for the member, whose unexported methods a test can call.
func startWithAPI(t *testing.T) (*member, *API) {
	a := &API{}
	m := startMember(t, func(cfg *server.Config) {
		cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
			a.member, a.node = local.Insight(), local.Insight().Node()
			local.Serving()
			<-ctx.Done()
			return nil
		})
	})
	return m, a
}

func (a *API) readEverything() *reader {
	v := a.node.View()
	return currentReader(v, v.PermitReads(""), true)
}

const emptyItem = `1 0 0 "" `

func itemID(priority, n int) string { return fmt.Sprintf("%02x-%013x-%012x", priority, 1, n) }

func TestQueuesAndTopicsAreShownOnlyToTheirReaders(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	for _, team := range []string{"a/", "b/"} {
		must.Get(queue.New(c, team+"q").Put(ctx, queue.Message{}, queue.Message{}, queue.Message{Delay: time.Hour}))
		must.Get(topic.New(c, team+"t", topic.WithMaxCount(3)).Publish(ctx, []byte("one")))
		must.Get(topic.New(c, team+"t", topic.WithMaxCount(3)).Publish(ctx, []byte("22"), []byte("33"), []byte("44")))
		m.putAll(team+"t/cursors/slow", "0 1", team+"t/cursors/ahead", "9 1", team+"t/cursors/junk", "x",
			team+"cat/tail", "long")
	}
	root, ann := m.enableUsers("a/", "b/q/ready/", "b/t/log/", "b/t/tail")

	expect(t, `queue_consumers{queue="a/q"} 0
queue_items{queue="a/q",state="claimed"} 0
queue_items{queue="a/q",state="dead"} 0
queue_items{queue="a/q",state="delayed"} 1
queue_items{queue="a/q",state="ready"} 2
topic_cursor_lag{cursor="ahead",topic="a/t"} 0
topic_cursor_lag{cursor="slow",topic="a/t"} 4
topic_cursor_position{cursor="ahead",topic="a/t"} 9
topic_cursor_position{cursor="slow",topic="a/t"} 0
topic_messages{topic="a/t"} 3`, strings.Join(ann.scrape("queue_c", "queue_i", "topic_", "names_"), "\n"))
	expect(t, "1 2 0", len(ann.scrape("queue_o")), len(root.scrape("queue_o")), len(m.scrape("queue_", "topic_")))

	list := get[topicList](ann, "topics")
	e := list.Topics[0]
	expect(t, "1 a/t 3 6 4 2", list.Count, string(e.Name), e.Messages, e.Bytes, e.Last, e.CursorCount)
	expect(t, "slow 0 4", string(e.Cursors[0].Name), e.Cursors[0].Seq, e.Cursors[0].Lag)
	expect(t, "b/t", string(get[topicList](root, "topics?limit=1").Next))
	expect(t, "refused.permission", get[ErrorBody](ann, "queue?name=b/q").Kind)

	must.Get(root.Delete(ctx, "b/", clientv3.WithPrefix()))
	expect(t, "2", len(root.scrape("queue_consumers", "topic_messages")))
	expect(t, "1", get[topicList](root, "topics").Count)
}

func TestAScrapeShowsOnlyTheLargest(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	pairs := []string{"z/items/" + itemID(0, 0), "", "z/ready/" + itemID(0, 0), emptyItem, "z/cursors/z", "0 1"}
	names := []string{"z", "\xff", strings.Repeat("a", maxLabelLen+1)}
	for i := range maxExported {
		names = append(names, fmt.Sprint(i))
		pairs = append(pairs, fmt.Sprint("z/cursors/", i), "1 1")
	}
	for _, name := range names {
		pairs = append(pairs, name+"/marks/work/1", "", name+"/tail", `{"seq":1,"bytes":0,"cut":1}`)
	}
	m.putAll(pairs...)

	expect(t, `[names_omitted{kind="cursor"} 1 names_omitted{kind="queue"} 3 names_omitted{kind="topic"} 3]`,
		m.scrape("names_"))
	expect(t, "4000", len(m.scrape("queue_consumers", "topic_")))
	expect(t, "2", len(m.scrape(`queue_consumers{queue="z"}`, `topic_cursor_lag{cursor="z"`)))
	e := get[topicList](m, "topics?prefix=z").Topics[0]
	expect(t, "1001 50 z", e.CursorCount, len(e.Cursors), string(e.Cursors[0].Name))
}

func TestAnItemWaitsFromWhenItWasDue(t *testing.T) {
	slot.Parallel(t)
	m, a := startWithAPI(t)
	add := func(place, id string) int64 {
		m.putAll("q/items/"+id, "", "q/"+place+id, emptyItem)
		return a.node.View().KV.Rev()
	}
	remove := func(key string) int64 { return must.Get(m.Delete(t.Context(), "q/"+key)).Header.Revision }
	check := func(what string, got, want int64) {
		t.Helper()
		if got != want {
			t.Errorf("%s: since revision %d, want %d", what, got, want)
		}
	}
	dueSince := func() int64 { return a.readEverything().countOrphans(&queueEntry{Name: []byte("q"), Delayed: 1}) }

	m.put("q/marks/time/1", "")
	add("held/time/1/", itemID(7, 1))
	check("delayed", dueSince(), never)
	due := remove("marks/time/1")
	plain := add("ready/", itemID(7, 2))
	check("due, but not moved", dueSince(), due)
	must.Get(m.Compact(t.Context(), plain, clientv3.WithCompactPhysical()))
	check("due before a compaction", dueSince(), plain)

	remove("held/time/1/" + itemID(7, 1))
	moved := m.put("q/ready/"+itemID(7, 1), emptyItem)
	add("ready/", itemID(1, 3))
	check("behind an urgent item and one that was delayed", a.readEverything().readySince("q"), plain)
	remove("ready/" + itemID(7, 2))
	check("moved", a.readEverything().readySince("q"), moved)

	m.put("q/marks/time/2", "")
	add("held/time/2/", itemID(0, 7))
	due = remove("marks/time/2")
	remove("ready/" + itemID(7, 1))
	remove("ready/" + itemID(1, 3))
	id := itemID(0, 7)
	must.Get(m.Txn(t.Context()).Then(
		clientv3.OpDelete("q/held/time/2/"+id), clientv3.OpPut("q/ready/"+id, ""),
	).Commit())
	check("moved long after it was due", a.readEverything().readySince("q"), due)
	add("held/work/2/", itemID(0, 1))
	m.put("q/ready/"+itemID(0, 1), emptyItem)
	check("behind an item that was retried", a.readEverything().readySince("q"), due)

	m.put("q/marks/work/1", "")
	add("held/work/0/", itemID(7, 4))
	add("held/work/1/+?s+", itemID(7, 5))
	claimed := add("held/work/1/", itemID(7, 6))
	check("claimed after an orphan and an offer", a.readEverything().claimedSince("q"), claimed)
}

func TestOnlyOldLocksHaveSeries(t *testing.T) {
	slot.Parallel(t)
	m, a := startWithAPI(t)
	for range 3 {
		lease := must.Get(m.Grant(t.Context(), 600)).ID
		m.put(fmt.Sprintf("a/lock/%x", lease), "", clientv3.WithLease(lease))
		m.put(fmt.Sprintf("a/boss/%x", lease), "me", clientv3.WithLease(lease))
		m.put(fmt.Sprintf("b/lock/%x", lease), "", clientv3.WithLease(lease))
	}
	expect(t, "[]", m.scrape("lock_"))

	v := a.node.View()
	families := recipeScrape{API: a, r: currentReader(v, v.PermitReads("a/"), false)}.lockSeries(0)
	var got []string
	for _, s := range families[0].GetMetric() {
		got = append(got, s.GetLabel()[1].GetValue()+":"+s.GetLabel()[0].GetValue())
	}
	slices.Sort(got)
	expect(t, "[a/boss:election a/lock:lock] 2", got, families[1].GetMetric()[0].GetGauge().GetValue())
}

func TestAnOverrunMarkerIsNoWaiter(t *testing.T) {
	slot.Parallel(t)
	m, a := startWithAPI(t)
	hold := func(name string, nonces ...string) clientv3.LeaseID {
		lease := must.Get(m.Grant(t.Context(), 600)).ID
		for _, nonce := range nonces {
			m.put(fmt.Sprintf("%s/%x%s", name, lease, nonce), "", clientv3.WithLease(lease))
		}
		return lease
	}
	hung := hold("a/hung", "", keyspace.OverrunNonce)
	hold("a/slash/", "", keyspace.OverrunNonce)
	hold("a/outer/inner", "", keyspace.OverrunNonce)
	hold("a/outer", "")
	hold("a/daemon", "")
	hold("a/finished", keyspace.TimerNonce)
	hold("b/hung", "", keyspace.OverrunNonce)

	v := a.node.View()
	families := recipeScrape{API: a, r: currentReader(v, v.PermitReads("a/"), false)}.lockSeries(0)
	var waitedFor, jobs []string
	for _, s := range families[1].GetMetric() {
		if s.GetGauge().GetValue() != 0 {
			waitedFor = append(waitedFor, s.GetLabel()[0].GetValue())
		}
	}
	for _, s := range families[2].GetMetric() {
		jobs = append(jobs, s.GetLabel()[0].GetValue())
	}
	slices.Sort(jobs)
	expect(t, "[a/outer] [a/hung a/outer/inner a/slash]", waitedFor, jobs)

	l := get[lockList](m, "locks?prefix=a/hung").Locks[0]
	expect(t, "lock 1 0 0", l.Kind, l.HolderCount, l.WaiterCount, len(l.Waiters))
	must.Get(m.Revoke(t.Context(), hung))
	expect(t, "2", len(get[explain.Timeline](m, "explain/lock?name=a/hung").Events))
}

// BenchmarkScrape times a scrape of 1,000 queues with 100,000 items, and 1,000 topics with a cursor
// each. Delayed items are the worst case, because each has a marker of its own.
func BenchmarkScrape(b *testing.B) {
	for _, state := range []string{"ready", "delayed", "requeued"} {
		b.Run(state, func(b *testing.B) {
			m := startMember(b)
			for i := range 1000 {
				q, t := fmt.Sprint("queue", i), fmt.Sprint("topic", i)
				m.putAll(t+"/tail", `{"seq":1,"bytes":1,"cut":1}`, t+"/log/1", "m", t+"/cursors/c", "0 1")
				var pairs []string
				for n := range 100 {
					id, place := itemID(0x7f, n), "/ready/"
					if state != "ready" {
						place = fmt.Sprintf("/held/time/%x/", n)
						pairs = append(pairs, fmt.Sprintf("%s/marks/time/%x", q, n), "")
					}
					pairs = append(pairs, q+"/items/"+id, "", q+place+id, emptyItem)
				}
				m.putAll(pairs...)
				if state == "requeued" {
					m.requeueDelayed(q, 100)
				}
			}
			m.scrape()

			b.ReportAllocs()
			for b.Loop() {
				m.put("tick", "") // makes the index check its names
				m.scrape()
			}
		})
	}
}

// requeueDelayed ends the delays of BenchmarkScrape's first n items, and moves them in batches.
func (m *member) requeueDelayed(queue string, n int) {
	must.Get(m.Delete(m.tb.Context(), queue+"/marks/time/", clientv3.WithPrefix()))
	var ops []clientv3.Op
	for i := range n {
		id := itemID(0x7f, i)
		ops = append(ops, clientv3.OpDelete(fmt.Sprintf("%s/held/time/%x/%s", queue, i, id)),
			clientv3.OpPut(queue+"/ready/"+id, emptyItem))
	}
	for batch := range slices.Chunk(ops, 100) {
		must.Get(m.Txn(m.tb.Context()).Then(batch...).Commit())
	}
}
