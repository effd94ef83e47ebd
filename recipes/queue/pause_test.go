package queue_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

const (
	writing   = " (put|del) "
	accepting = `put q/held/\S+ del q/held/`
)

func (r *rig) pause() { r.is(r.other.Pause(r.Context(), "ann", "migration"), nil) }

func (r *rig) unpause() { r.equal(must.Get(r.other.Unpause(r.Context())), true) }

// inEachOrder runs a test with the default order and with the strict one.
func inEachOrder(t *testing.T, name string, test func(*rig)) {
	run(t, name, test)
	run(t, name+", in strict order", test, queue.WithStrictOrder())
}

func TestNoItemIsClaimedDuringAPause(t *testing.T) {
	inEachOrder(t, "by a consumer", func(r *rig) {
		w, running := r.holding()
		r.put("b")
		r.At(claiming, recipetest.Before(r.pause))
		r.takes(w, 1, "")
		r.Count("")
		r.takes(w, 1, "")
		r.equal(r.Count(writing), 0)

		r.is(running.Ack(r.Context()), nil)
		r.unpause()
		r.takes(w, 1, "b1")
	})
	inEachOrder(t, "by a dispatcher that has not seen it", func(r *rig) {
		r.join(r.mine)
		call := r.wait(r.join(r.other), 1)
		r.At(handing, recipetest.Before(r.pause))
		r.put("a")
		r.ready("a0")
		r.put("b")
		pass(time.Minute)
		r.equal(r.Count(writing+"q/(ready|held)"), 1)

		r.unpause()
		r.ends(call, "a1", nil)
	})
	inEachOrder(t, "by a substitute", func(r *rig) {
		r.stallDispatcher()
		w := r.join(r.mine)
		r.At(sitting, recipetest.Before(func() { r.put("a") }))
		call := r.wait(w, 1)
		r.pause()
		r.Count("")
		pass(time.Minute)
		r.equal(r.Count(writing), 0)
		r.ready("a0")

		r.unpause()
		pass(time.Second)
		r.ends(call, "a1", nil)
	})
	inEachOrder(t, "from an earlier offer", func(r *rig) {
		r.join(r.other)
		call := r.wait(r.join(r.mine), 1)
		r.At(accepting, recipetest.Before(r.pause))
		r.put("a")
		r.ready("a0")
		r.unpause()
		r.ends(call, "a1", nil)
	})
	runBusy(t, "by a member that holds waits", func(b *busy) {
		stop := b.work()
		b.produce(50)
		b.At(pairing, recipetest.Before(b.pause))
		b.produce(50)
		pass(5 * time.Second)
		b.equal(must.Get(b.other.Stats(b.Context())).Ready >= 49, true)
		b.equal(len(b.keys("q/held/")), 0)
		b.unpause()
		b.drained(stop)
	})
}

func TestWorkersWaitQuietlyDuringAPause(t *testing.T) {
	run(t, "and continue after a compaction", func(r *rig) {
		r.stallDispatcher()
		r.pause()
		r.put("abc")
		p := r.work(3, func(context.Context, *queue.Item) error { return nil })
		pass(time.Second)
		r.Count("")
		r.put("d")
		r.pause()
		pass(time.Hour)
		r.equal(r.Count(writing+"|q/ready/|q/marks/paused"), 0)

		unblock := r.BlockWatches()
		r.unpause()
		r.compact()
		unblock()
		pass(3 * time.Second)
		handled, reported := p.results()
		r.equal(len(handled), len("a1b1c1d1"))
		r.is(reported, nil)
	})
	run(t, "until the queue is deleted", func(r *rig) {
		r.pause()
		call := r.wait(r.join(r.mine), 1)
		pass(moment)
		r.remove("q/")
		r.ends(call, "", queue.ErrRemoved)
	})
}

func TestAPauseHasAnAuthorAndAReason(t *testing.T) {
	run(t, "which a second one replaces", func(r *rig) {
		ctx, since := r.Context(), time.Now()
		r.equal(must.Get(r.mine.Unpause(ctx)), false)
		r.pause()
		pass(time.Hour)
		r.At(writing, recipetest.LoseResponse)
		r.is(r.mine.Pause(ctx, `b "o" b`, "\xff\n"), nil)
		r.is(r.mine.Pause(ctx, "", strings.Repeat("x", 1025)), sdk.ErrInvalid)

		p := must.Get(r.mine.Stats(ctx)).Pause
		r.equal(p.By+p.Reason, "b \"o\" b\xff\n")
		r.equal(p.Since.Equal(since), true)
		r.unpause()
		r.equal(must.Get(r.mine.Paused(ctx)) == nil, true)
	})
	run(t, "unless its key was written by hand", func(r *rig) {
		r.set("q/marks/paused", "yes")
		r.put("a")
		r.takes(r.join(r.mine), 1, "")
		r.equal(*must.Get(r.mine.Paused(r.Context())), queue.Pause{})
	})
}

func TestALateUnpauseEndsNoLaterPause(t *testing.T) {
	run(t, "after a timeout", func(r *rig) {
		r.pause()
		late := make(chan func() error, 1)
		r.At(writing, recipetest.Hold(late))
		must.Get(r.mine.Unpause(r.Context()))
		r.pause()
		r.is((<-late)(), nil)
		r.equal(must.Get(r.mine.Paused(r.Context())) != nil, true)
	})
}

func TestAFullQueueCanBeSteered(t *testing.T) {
	for name, fill := range map[string]func(*busy){
		"store": func(b *busy) {
			alarm := &pb.AlarmRequest{
				Action: pb.AlarmRequest_ACTIVATE, MemberID: b.member.ID(), Alarm: pb.AlarmType_NOSPACE,
			}
			must.Get(pb.NewMaintenanceClient(b.store.Conn()).Alarm(b.Context(), alarm))
		},
		"quota": func(b *busy) {
			quota := machine.PrefixQuota{Prefix: "q/"}.Encode()
			must.Get(b.member.Propose(b.Context(), machine.SetQuota, quota, auth.Root, 0))
		},
	} {
		runBusy(t, name, func(b *busy) {
			ctx, ids := b.Context(), b.putLater("abc")
			fill(b)
			_, err := b.other.Put(ctx, text("x"))
			b.equal(err != nil, true)

			b.pause()
			b.is(b.other.Pause(ctx, strings.Repeat("\xff", 256), strings.Repeat("\xff", 1024)), nil)
			b.cancels(ids[:1], "delayed", nil)
			must.Get(b.other.Expedite(ctx, ids[1]))
			w := b.join(b.other)
			b.takes(w, 1, "")
			b.unpause()
			b.is(b.takes(w, 3, "b1")[0].Fail(ctx, "!"), nil)
			synctest.Wait()
			b.lists(b.other.Items(ctx, ""), "b1!c0")
		})
	}
}
