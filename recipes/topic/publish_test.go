package topic_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

func TestPublish(t *testing.T) {
	runBoth(t, "takes one call for up to 100 messages", func(r *rig) {
		for _, n := range []int{0, 100, 1, 0} {
			publish(r.T, r.mine, make([]string, n)...)
			r.equal(r.Count("Append|Txn|Lease"), min(n, 1))
		}
		_, err := r.mine.Publish(r.Context(), make([][]byte, 101)...)
		r.is(err, topic.ErrTooMany)
	})
	runBoth(t, "refuses to number below messages that have lost their tail", func(r *rig) {
		for range 9 {
			publish(r.T, r.mine, "a")
		}
		r.remove("t/tail")
		for _, to := range []*topic.Topic{r.mine, r.other} {
			_, err := to.Publish(r.Context(), []byte("b"))
			r.is(err, waitqueue.ErrUnrelated)
		}
		r.set("t/tail", `{"seq":9}`)
		r.equal(publish(r.T, r.mine, "c"), int64(10))
		r.expect(topic.FromOldest(), "8:a 9:a 10:c")
	}, topic.WithMaxCount(3))
	runBoth(t, "waits for its turn no longer than its context lasts", func(r *rig) {
		r.At(writes, recipetest.Before(func() {
			for range 2 {
				ctx, cancel := context.WithTimeout(r.Context(), time.Second)
				_, err := r.mine.Publish(ctx, nil)
				cancel()
				r.is(err, context.DeadlineExceeded)
			}
		}))
		r.equal(publish(r.T, r.mine, "a"), int64(1))
	})
	runBoth(t, "ignores the keys of an earlier release's inbox", func(r *rig) {
		r.set("t/inbox/0", `{"version":1,"values":["eA=="]}`)
		r.set("t/receipts/0", "7")
		began := time.Now()
		r.equal(publish(r.T, r.mine, "a"), int64(1))
		r.equal(time.Since(began), time.Duration(0))
		r.expect(topic.FromOldest(), "1:a")
	})
	runBoth(t, "fails without a lease or a tail that it can read", func(r *rig) {
		r.At("LeaseGrant", recipetest.Deny)
		_, err := r.mine.Publish(r.Context(), nil)
		r.is(err, sdk.ErrPermissionDenied)
		r.set("t/tail", "?")
		_, err = r.mine.Publish(r.Context(), nil)
		r.is(err, waitqueue.ErrUnrelated)
	}, topic.WithMaxAge(time.Hour))
}

func TestMessagesAreKeptForTheirAgeAndATenth(t *testing.T) {
	runBoth(t, "each batch from its own time on", func(r *rig) {
		r.publish("ab")
		pass(10 * time.Second)
		r.publish("c")
		pass(29 * time.Second)
		r.expect(topic.FromOldest(), "1:a 2:b 3:c")
		pass(4 * time.Second)
		r.expect(topic.FromOldest(), "3:c")
		pass(8 * time.Second)
		r.publish("d")
		r.expect(topic.FromOldest(), "4:d")
	}, topic.WithMaxAge(40*time.Second))
}

func TestTighterLimitDecidesRetention(t *testing.T) {
	for _, tc := range []struct {
		name         string
		count, bytes int64
		batches      [][]int // message sizes in each batch
		kept         []int64 // number of messages retained after each batch
	}{
		{"one message", 1, 0, [][]int{{1}, {1}, {1, 1, 1}, {1}}, []int64{1, 1, 3, 1}},
		{"bytes to the last one", 0, 80, [][]int{{10}, {10}, {60}, {1}, {9}, {1}}, []int64{1, 2, 3, 3, 4, 4}},
		{"all of a batch counts", 0, 80, [][]int{{20, 20}, {20, 21}, {50, 50}, {1}}, []int64{2, 3, 2, 2}},
		{"a long message after a short one", 0, 80, [][]int{{5}, {79}, {1}}, []int64{1, 1, 2}},
		{"both", 2, 80, [][]int{{10}, {10}, {10}, {75}, {1}, {1}}, []int64{1, 2, 2, 1, 2, 2}},
	} {
		runBoth(t, tc.name, func(r *rig) {
			var kept []int64
			for i, sizes := range tc.batches {
				var values []string
				for _, n := range sizes {
					values = append(values, strings.Repeat("x", n))
				}
				publish(r.T, []*topic.Topic{r.mine, r.other}[i%2], values...)
				log, err := r.store.Get(r.Context(), "t/log/", sdk.WithPrefix())
				r.is(err, nil)
				kept = append(kept, log.Count)
			}
			if !slices.Equal(kept, tc.kept) {
				r.Errorf("kept %v, want %v", kept, tc.kept)
			}
		}, topic.WithMaxCount(tc.count), topic.WithMaxBytes(tc.bytes))
	}
}

func TestTheTailIsStoredAsOtherReleasesReadIt(t *testing.T) {
	runHeld(t, "with a mark for each eighth of the bound", func(r *rig) {
		r.publish("a b c d")
		tail, err := r.store.Get(r.Context(), "t/tail")
		r.is(err, nil)
		r.equal(string(tail.KVs[0].Value), `{"seq":4,"bytes":4,"cut":1,"marks":[{"seq":1,"bytes":0},{"seq":3,"bytes":2}]}`)
	}, topic.WithMaxBytes(16))
}
