package inspect

import (
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestOnlyAnItemThatKeepsFailingHasASeries(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	session := must.Get(sdk.NewSession(ctx, c))
	fail := func(name string, delays ...time.Duration) {
		q := queue.New(c, name)
		must.Get(q.Put(ctx, queue.Message{}, queue.Message{Delay: time.Hour}))
		worker := must.Get(q.Join(ctx, session))
		defer worker.Close()
		for _, delay := range delays {
			if err := must.Get(worker.Claim(ctx)).Nack(ctx, delay, "failed"); err != nil {
				t.Fatal(err)
			}
		}
	}
	fail("a/postponed", time.Hour)
	fail("a/dead", make([]time.Duration, queue.DefaultMaxAttempts)...)
	fail("a/delayed", 0, 0, time.Hour)
	fail("a/ready", 0, 0, 0)
	fail("b/ready", 0, 0, 0)

	root, ann := m.enableUsers("a/")
	expect(t, "3 2", len(root.scrape("queue_retrying")), len(ann.scrape("queue_retrying")))
	for _, name := range []string{"a/delayed", "a/ready"} {
		expect(t, "1", len(ann.scrape(fmt.Sprintf("queue_retrying_seconds{queue=%q}", name))))
	}
}

func TestARetriedItemIsFollowedUntilItEnds(t *testing.T) {
	slot.Parallel(t)
	m, a := startWithAPI(t)
	put := func(place string, n, attempts int) {
		m.putAll("q/items/"+itemID(7, n), "", "q/"+place+itemID(7, n), fmt.Sprintf(`1 %d 0 "" `, attempts))
	}
	remove := func(place string, n int) { must.Get(m.Delete(t.Context(), "q/"+place+itemID(7, n))) }
	// minutes scrapes, and gives the attempts that are new to it an age in minutes.
	minutes := func(ago time.Duration) int {
		age := func(int64) time.Duration { return ago * time.Minute }
		return int(a.retries.measure(a.readEverything(), []string{"q"}, age)["q"].Minutes())
	}

	// Items that wait do not count, and do not hide one that keeps failing.
	for n := range 2 * maxFollowed {
		put("held/time/0/", 10+n, 3)
	}
	expect(t, "0 0", minutes(3000), minutes(0))
	put("held/time/1/", 1, 4)
	expect(t, "0", minutes(50))
	remove("held/time/1/", 1)
	put("held/work/1/=s+", 1, 5)
	put("held/work/1/=s+", 2, 8)
	expect(t, "20 20", minutes(30), minutes(0))

	// Nor does a long delay count once it is over.
	remove("held/work/1/=s+", 1)
	remove("items/", 1)
	for n := range 2 * maxFollowed {
		put("held/time/0/", 10+n, 4)
	}
	expect(t, "0", minutes(25))
	put("held/work/1/=s+", 2, 9)
	expect(t, "10", minutes(20))

	// The item dies and is replayed between two scrapes.
	remove("held/work/1/=s+", 2)
	put("dead/", 2, 10)
	remove("dead/", 2)
	put("ready/", 2, 0)
	expect(t, "0", minutes(15))

	put("ready/", 2, 5)
	expect(t, "0", minutes(10))
	put("ready/", 2, 6)
	expect(t, "5", minutes(5))
	remove("ready/", 2)
	put("dead/", 2, 10)
	expect(t, "0", minutes(0))

	// An item is postponed after it has been retried.
	put("ready/", 3, 7)
	expect(t, "0", minutes(100))
	put("ready/", 3, 8)
	expect(t, "30 0", minutes(70), minutes(0))

	must.Get(m.Delete(t.Context(), "q/", clientv3.WithPrefix()))
	a.retries.measure(a.readEverything(), nil, a.age)
	expect(t, "0", len(a.retries.queues))
}

func TestTheSearchForRetriesContinuesInTheNextScrape(t *testing.T) {
	slot.Parallel(t)
	m, a := startWithAPI(t)
	names := make([]string, maxExported)
	for i := range names {
		names[i] = fmt.Sprint("q", i)
	}
	pairs := []string{"q0/items/" + itemID(7, 0), "", "q0/held/time/2/" + itemID(7, 0), `1 3 0 "" `}
	for n := range 2 * maxHeldPerScrape / len(names) {
		pairs = append(pairs, "q0/held/time/1/"+itemID(8, n), emptyItem)
	}
	m.putAll(pairs...)

	var found []int
	for range 4 {
		found = append(found, len(a.retries.measure(a.readEverything(), names, a.age)))
	}
	expect(t, "[0 0 1 1]", found)
}
