package topic_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// fill publishes n messages of ten bytes, in batches.
func (r *rig) fill(n int, opts ...topic.Option) {
	to := topic.New(r.store, "t", opts...)
	for batch := range slices.Chunk(slices.Repeat([]string{"0123456789"}, n), 100) {
		publish(r.T, to, batch...)
	}
}

func (r *rig) retains(least, most int64) {
	r.Helper()
	if n := r.count("t/log/"); n < least || n > most {
		r.Errorf("%d messages are retained, want %d to %d", n, least, most)
	}
}

func TestASizeLimitTrimsOnlyWhatItMust(t *testing.T) {
	for name, before := range map[string]topic.Option{
		"added":                  topic.WithMaxBytes(0),
		"lowered":                topic.WithMaxBytes(math.MaxInt64),
		"added to a count limit": topic.WithMaxCount(250),
	} {
		runBoth(t, name, func(r *rig) {
			r.fill(300, before)
			all := r.count("t/log/") + 1
			r.fill(1, topic.WithMaxBytes(all*10))
			r.retains(all, all)
			r.fill(1, topic.WithMaxBytes(800))
			r.retains(70, 80)
		})
	}
	runBoth(t, "omitted by one publisher", func(r *rig) {
		for range 5 {
			r.fill(75)
			r.fill(1, topic.WithMaxBytes(800))
			r.retains(70, 80)
		}
	})
	runBoth(t, "among competing publishers", func(r *rig) {
		r.fill(300)
		var publishers sync.WaitGroup
		for p := range int64(9) {
			publishers.Go(func() {
				for range 4 {
					r.fill(5, topic.WithMaxBytes(p%3*800))
					r.retains(70, 480)
				}
			})
		}
		publishers.Wait()
		r.fill(1, topic.WithMaxBytes(800))
		r.retains(70, 80)
	})
	runBoth(t, "within a batch", func(r *rig) {
		r.fill(101, topic.WithMaxBytes(1000))
		r.retains(88, 100)
	})
	runBoth(t, "after later messages have expired", func(r *rig) {
		r.fill(10, topic.WithMaxBytes(2000))
		r.fill(190, topic.WithMaxBytes(2000), topic.WithMaxAge(time.Second))
		pass(5 * time.Second)
		r.fill(10, topic.WithMaxBytes(2000))
		r.retains(20, 20)
	})
}

func TestACountLimitIgnoresExpiredMessages(t *testing.T) {
	runBoth(t, "that are newer than others", func(r *rig) {
		r.fill(10)
		r.fill(100, topic.WithMaxAge(time.Second))
		pass(5 * time.Second)

		r.fill(1, topic.WithMaxCount(50))
		r.retains(11, 11)
		r.fill(2, topic.WithMaxCount(7))
		r.retains(7, 7)
	})
}

func TestBothLimitsIgnoreExpiredMessagesDuringAnotherPublication(t *testing.T) {
	runHeld(t, "between the two counts", func(r *rig) {
		r.fill(10)
		r.fill(100, topic.WithMaxAge(time.Second))
		pass(5 * time.Second)

		r.At("^Txn get t/tail", recipetest.Pass, recipetest.Before(func() { r.fill(3) }))
		publish(r.T, r.mine, "0123456789")
		r.retains(14, 14)
	}, topic.WithMaxCount(50), topic.WithMaxBytes(500))
}

func TestACountLimitIgnoresExpiredMessagesThatTheSizeLimitDiscovers(t *testing.T) {
	runBoth(t, "since the last publication", func(r *rig) {
		r.fill(10)
		publish(r.T, r.mine, "0123456789")
		r.fill(100, topic.WithMaxAge(time.Second))
		pass(5 * time.Second)

		publish(r.T, r.mine, "0123456789")
		r.retains(10, 11)
	}, topic.WithMaxCount(50), topic.WithMaxBytes(115))
}

func TestASizeLimitRarelyReadsMessages(t *testing.T) {
	limit := topic.WithMaxBytes(800)
	runBoth(t, "a lone publisher", func(r *rig) {
		for i := range 50 {
			publish(r.T, r.mine, strings.Repeat("x", i*i%300), "y")
		}
		r.equal(r.Count("Append|Txn|Range"), 50)
	}, limit)
	runBoth(t, "publishers with the same limit", func(r *rig) {
		for i := range 50 {
			publish(r.T, r.mine, strings.Repeat("x", i*i%300), "y")
			r.publish("z")
		}
		r.equal(r.Count("Range"), 0)
	}, limit)
	runHeld(t, "a conflict does not repeat the reads", func(r *rig) {
		r.fill(300)
		r.At("put t/tail", recipetest.Pass, recipetest.Before(func() {
			r.fill(1)
			r.Count("")
		}))
		publish(r.T, r.mine, "0123456789")
		r.equal(r.Count("Range"), 0)
		r.retains(70, 80)
	}, limit)
}

func TestAHugeAgeKeepsMessages(t *testing.T) {
	for _, age := range []time.Duration{math.MaxInt64, 100_000 * 24 * time.Hour} {
		runBoth(t, fmt.Sprint(age), func(r *rig) {
			r.publish("a b")
			pass(10 * time.Second)
			r.retains(2, 2)
		}, topic.WithMaxAge(age))
	}
}

func TestMessagesWithAnAgeShareBoundedLeasesAndExpireInOrder(t *testing.T) {
	const age = 15 * time.Second
	runBoth(t, "at 1,000 a second", func(r *rig) {
		for range 40 {
			publish(r.T, r.mine, make([]string, 100)...)
			pass(100 * time.Millisecond)
		}
		log, err := r.store.Get(r.Context(), "t/log/", sdk.WithPrefix(), sdk.WithKeysOnly())
		r.is(err, nil)
		keys := map[int64]int{}
		for _, kv := range log.KVs {
			if keys[kv.Lease]++; keys[kv.Lease] > 512 {
				r.Fatal("a lease has more than 512 keys")
			}
		}
		r.equal(len(keys) <= 12, true)

		pass(age - 5*time.Second)
		for range 80 {
			left, err := r.store.Get(r.Context(), "t/log/", sdk.WithPrefix(), sdk.WithLimit(1))
			r.is(err, nil)
			if left.Count > 0 {
				r.equal(left.KVs[0].Key, log.KVs[log.Count-left.Count].Key)
			}
			pass(100 * time.Millisecond)
		}
		r.equal(r.count("t/log/"), int64(0))
	}, topic.WithMaxAge(age))
}
