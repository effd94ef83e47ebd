package queue_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

const requests = "^(Txn|Range)"

func (r *rig) atMost(limit int, what string) {
	r.Helper()
	if n := r.Count(requests); n > limit {
		r.Errorf("%s made %d requests, want at most %d", what, n, limit)
	}
}

func (r *rig) write(ops []sdk.Op) {
	for some := range slices.Chunk(ops, 128) {
		_, err := r.store.Txn(r.Context(), sdk.Txn{Then: some})
		r.is(err, nil)
	}
}

// delay stores urgent items "d" under markers without leases, and returns the markers' names.
func (r *rig) delay(markers, each int) (names []string) {
	var ops []sdk.Op
	for i := range markers {
		name := fmt.Sprintf("time/%x", uint64(i+1)*0x9e3779b97f4a7c15>>2)
		names, ops = append(names, name), append(ops, sdk.OpPut("q/marks/"+name, nil))
		for j := range each {
			ops = append(ops, sdk.OpPut(fmt.Sprintf("q/held/%s/00-%d-%d", name, i, j), []byte(`1 0 0 "" d`)))
		}
	}
	r.write(ops)
	return names
}

// joinForOneClaim adds a consumer that is no dispatcher, as an HTTP request does.
func (r *rig) joinForOneClaim(last *hold.DueSearch) *worker {
	s := recipetest.Session(r.T, r.store)
	q := queue.New(r.wired, "q", option.Internal[queue.Option](hold.OneClaim{Search: last}))
	c, err := q.Join(r.Context(), s)
	r.is(err, nil)
	r.Cleanup(c.Close)
	return &worker{Consumer: c, session: s}
}

func TestDelayedItemsNeedNoRequestEach(t *testing.T) {
	for _, size := range []struct{ markers, each int }{{100, 1}, {2000, 1}, {2600, 2}, {150, 10}, {2, 250}} {
		run(t, fmt.Sprintf("%d markers with %d each", size.markers, size.each), func(r *rig) {
			names, last := r.delay(size.markers, size.each), new(hold.DueSearch)
			r.takes(r.joinForOneClaim(last), 1, "")
			r.atMost(8, "a poll")

			r.put("a")
			r.remove("q/marks/" + slices.Max(names))
			s, err := r.mine.Stats(r.Context())
			r.is(err, nil)
			r.equal([2]int{int(s.Ready), int(s.Delayed)}, [2]int{size.each + 1, (size.markers - 1) * size.each})
			r.atMost(10, "Stats")
			r.takes(r.joinForOneClaim(last), 1, "d1")
			r.atMost(12, "the claim of a due item")

			r.join(r.mine)
			pass(2 * time.Second)
			r.atMost(25, "a dispatcher")
			r.remove("q/marks/time/")
			pass(moment)
			r.equal(len(r.keys("q/ready/")), size.markers*size.each)
			r.atMost(5+size.markers*size.each/30, "requeuing all")
		})
	}
}

func TestFewDelayedItemsAreListed(t *testing.T) {
	const listing = "^Range" // counts and markers are read in transactions
	run(t, "by dispatchers that follow each other", func(r *rig) {
		r.delay(2000, 1)
		last := new(hold.DueSearch)
		for _, want := range []int{1, 0, 0} {
			w := r.joinForOneClaim(last)
			r.Count("")
			ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
			_, err := w.Claim(ctx)
			cancel()
			r.is(err, context.DeadlineExceeded)
			r.equal(r.Count(listing+".*q/held/time/"), want)
			w.Close()
		}
	})
}

func TestCountsHideNoDueItemForLong(t *testing.T) {
	run(t, "beside an item that was deleted by hand", func(r *rig) {
		name := r.delay(200, 1)[0]
		r.remove("q/marks/" + name)
		r.set("q/marks/"+name+"0", "")
		r.join(r.mine)
		pass(time.Second)
		r.ready("d0")
	})
	run(t, "beside a new delay", func(r *rig) {
		name := r.delay(200, 1)[0]
		w := r.joinForOneClaim(new(hold.DueSearch))
		r.remove("q/marks/" + name)
		put(r.T, r.other, queue.Message{Delay: time.Hour})
		pass(time.Second / 2)
		r.takes(w, 1, "d1")
	})
}

func tooLarge(func() error) error { return rpctypes.ErrGRPCRequestTooLarge }

func TestLongReasonsBlockNothing(t *testing.T) {
	run(t, "many", func(r *rig) {
		w, reason := r.join(r.mine), strings.Repeat("x", 60_000)
		r.put(strings.Repeat("a", 30))
		for _, item := range r.takes(w, 30, strings.Repeat("a1", 30)) {
			r.is(item.Nack(r.Context(), 2*time.Second, reason), nil)
		}
		r.At(freeing, tooLarge) // as from a member with a lower limit
		pass(5 * time.Second)
		r.ready(strings.Repeat("a1"+reason, 30))
		r.takes(w, 30, strings.Repeat("a2", 30))
	})
	for _, refused := range []string{"put q/held/time/", "put q/ready/"} {
		run(t, "one that is too long to "+refused, func(r *rig) {
			_, item := r.holding()
			r.At(refused, tooLarge)
			r.is(item.Nack(r.Context(), 2*time.Second, strings.Repeat("x", 2000)), nil)
			pass(5 * time.Second)
			r.ready("a1" + strings.Repeat("x", 1024))
		})
	}
}

func TestDeadLettersNeedNoRequestEach(t *testing.T) {
	run(t, "with long values", func(r *rig) {
		var ops []sdk.Op
		var ids []string
		var listing strings.Builder
		for i := range 600 {
			id := fmt.Sprintf("7f-%03d", i)
			ids = append(ids, id)
			ops = append(ops, sdk.OpPut("q/dead/"+id, []byte(`1 3 0 "!"`)))
			ops = append(ops, sdk.OpPut("q/items/"+id, fmt.Appendf(nil, "%-2000d", i%7)))
			fmt.Fprint(&listing, i%7, "3!")
		}
		r.write(ops)
		r.lists(r.mine.Dead(r.Context()), listing.String())
		r.atMost(45, "Dead")

		r.At("get q/dead/", tooLarge)
		n, err := r.mine.Drop(r.Context(), append(ids[:1:1], ids[:250]...)...)
		r.equal(fmt.Sprint(n, err), "250 <nil>")
		r.atMost(10, "Drop")

		r.set("q/dead/ready/7f-nested", `1 0 0 "" n`)
		n, err = r.mine.Replay(r.Context())
		r.equal(fmt.Sprint(n, err), "350 <nil>")
		r.atMost(10, "Replay")
		r.equal([3]int{len(r.keys("q/ready/")), len(r.keys("q/items/")), len(r.keys("q/dead/"))}, [3]int{350, 350, 1})
	})
}

func TestAHugeDurationStaysLong(t *testing.T) {
	run(t, "as a delay and as a work time", func(r *rig) {
		_, item := r.holding()
		pass(time.Second)
		r.is(item.Extend(r.Context(), math.MaxInt64), nil)
		r.is(item.Nack(r.Context(), math.MaxInt64, ""), nil)
		put(r.T, r.other, queue.Message{Delay: math.MaxInt64})
		pass(10 * time.Second)
		r.equal(len(r.keys("q/held/time/")), 2)
	}, queue.WithWorkTime(math.MaxInt64))
}

func TestAnErrorDoesNotAdviseDeletingAnUnrelatedKey(t *testing.T) {
	run(t, "a counter below the queue's name", func(r *rig) {
		r.set("q/ready/count", "7")
		if _, err := r.mine.Stats(r.Context()); err == nil || strings.Contains(err.Error(), "delete") {
			r.Errorf("got %v", err)
		}
	})
}
