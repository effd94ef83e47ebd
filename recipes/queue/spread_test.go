package queue_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
)

// crash claims the given items on a new session, and ends that session.
func (r *rig) crash(items string) {
	r.Helper()
	w := r.join(r.other)
	r.takes(w, 30, items)
	r.revoke(w)
	pass(moment)
}

// returns counts the items that become ready in each of the next seconds, and omits the zeros.
func (r *rig) returns() string {
	var counts []int
	before := len(r.keys("q/ready/"))
	for range 13 {
		pass(time.Second)
		if now := len(r.keys("q/ready/")); now > before {
			counts, before = append(counts, now-before), now
		}
	}
	return fmt.Sprint(counts)
}

func TestAnItemThatKillsItsPoolTakesNoOthersWithIt(t *testing.T) {
	for _, work := range []time.Duration{200 * time.Millisecond, 10 * time.Second} {
		run(t, fmt.Sprint("five healthy items of ", work), func(r *rig) {
			r.put("abxcde")
			r.work(8, func(ctx context.Context, item *queue.Item) error {
				<-time.After(work / 2)
				if item.Value[0] == 'x' && ctx.Err() == nil {
					r.is(r.store.Revoke(r.Context(), r.keys("q/marks/work/")[0].Lease), nil)
				}
				<-time.After(work / 2)
				if len(r.keys("q/marks/work/")) == 0 {
					<-ctx.Done() // a dead process neither acks nor nacks
				}
				return ctx.Err()
			})
			pass(20 * time.Minute)
			r.lists(r.other.Dead(r.Context()), "x10"+orphaned)
			r.equal(len(r.keys("q/items/")), 1)
		})
	}
}

// spread waits until six items are ready, and returns the time from the first to the last.
func (r *rig) spread() (d time.Duration) {
	for n := 0; n < 6; n = len(r.keys("q/ready/")) {
		pass(time.Second)
		if n > 0 {
			d += time.Second
		}
	}
	return d
}

func TestTheSpreadWidensWithEachLostSession(t *testing.T) {
	six := func(attempt int) string { return strings.Repeat(fmt.Sprint("a", attempt), 6) }
	run(t, "up to five minutes", func(r *rig) {
		r.join(r.mine)
		r.put("aaaaaa")
		var spreads []time.Duration
		for attempt := 1; attempt < 10; attempt++ {
			r.crash(six(attempt))
			spreads = append(spreads, r.spread())
		}
		r.equal(fmt.Sprint(spreads), "[0s 5s 10s 20s 40s 1m20s 2m40s 5m0s 5m0s]")
	})
	run(t, "but not with other failures", func(r *rig) {
		w := r.join(r.mine)
		r.put("aaaaaa")
		for attempt := 1; attempt < 8; attempt++ {
			for _, item := range r.takes(w, 6, six(attempt)) {
				r.is(item.Nack(r.Context(), 0, "failed"), nil)
			}
		}
		for _, attempt := range []int{8, 9} {
			r.crash(six(attempt))
			r.equal(r.spread(), 5*time.Second)
		}
	})
	run(t, "and with each closed connection", func(r *rig) {
		w := r.join(r.mine)
		r.put("aaaaaa")
		r.crash(six(1))
		for _, item := range r.takes(w, 6, six(2)) {
			r.is(item.Nack(r.Context(), 0, hold.ConnectionClosed), nil)
		}
		pass(8 * time.Second)
		r.crash(six(3))
		r.equal(r.spread(), 10*time.Second)
	})
}

func TestItemsOfLostSessionsAreSpread(t *testing.T) {
	run(t, "from the second one on", func(r *rig) {
		r.join(r.mine)
		r.put(strings.Repeat("a", 12))
		r.crash(strings.Repeat("a1", 12))
		r.ready(strings.Repeat("a1"+orphaned, 12))
		for _, attempt := range []string{"a2", "a3"} {
			r.crash(strings.Repeat(attempt, 12))
			r.ready("")
			r.equal(r.returns(), "[2 2 2 2 2 2]")
			r.ready(strings.Repeat(attempt+orphaned, 12))
		}
	})
	run(t, "in a random order", func(r *rig) {
		r.join(r.mine)
		r.put("abcdef")
		orders := map[string]bool{}
		for range 8 {
			w := r.join(r.other)
			_, err := w.TryClaim(r.Context(), 30)
			r.is(err, nil)
			r.revoke(w)
			pass(6 * time.Minute)
			var order strings.Builder
			kvs := r.keys("q/ready/")
			for i := 1; i < len(kvs); i++ {
				fmt.Fprint(&order, kvs[i-1].ModRevision < kvs[i].ModRevision)
			}
			orders[order.String()] = true
		}
		r.equal(len(orders) > 2, true)
	})
	run(t, "but not after a first nack", func(r *rig) {
		_, item := r.holding()
		r.is(item.Nack(r.Context(), 0, "failed"), nil)
		r.crash("a2")
		r.ready("a2" + orphaned)
	})
	run(t, "with a nack between them", func(r *rig) {
		w := r.join(r.mine)
		r.put("a")
		r.crash("a1")
		r.is(r.takes(w, 1, "a2")[0].Nack(r.Context(), 0, "failed"), nil)
		r.crash("a3")
		r.equal(r.returns(), "[1]")
	})
	run(t, "but not dead letters, nor after their replay", func(r *rig) {
		r.join(r.mine)
		r.put("a")
		r.crash("a1")
		r.crash("a2")
		r.lists(r.other.Dead(r.Context()), "a2"+orphaned)
		_, err := r.other.Replay(r.Context())
		r.is(err, nil)
		r.crash("a1")
		r.ready("a1" + orphaned)
	}, queue.WithMaxAttempts(2))
	run(t, "but not in strict order, even by an operator", func(r *rig) {
		r.stallDispatcher()
		r.put("abc")
		r.crash("a1b1c1")
		r.crash("a2b2c2")
		_, err := queue.New(r.store, "q").Replay(r.Context())
		r.is(err, nil)
		r.crash("a3b3c3")
	}, queue.WithStrictOrder())
	run(t, "by a worker that starts much later", func(r *rig) {
		r.stallDispatcher()
		r.put("ab")
		r.crash("a1b1")
		r.crash("a2b2")
		pass(time.Minute)
		r.takes(r.join(r.other), 2, "")
		r.equal(len(r.keys("q/marks/time/")), 2)
	})
	run(t, "unless the store refuses the delay", func(r *rig) {
		r.join(r.mine)
		r.put("a")
		r.crash("a1")
		r.At("put q/marks/time/", recipetest.Full)
		r.crash("a2")
		r.ready("a2" + orphaned)
	})
	runBusy(t, "in a full store", func(b *busy) {
		b.join(b.other)
		b.put("ab")
		b.crash("a1b1")
		w := b.join(b.other)
		b.takes(w, 2, "a2b2")
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: b.member.ID(), Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(b.store.Conn()).Alarm(b.Context(), alarm)
		b.is(err, nil)
		b.revoke(w)
		pass(moment)
		b.equal(b.returns(), "[1 1]")
	})
}
