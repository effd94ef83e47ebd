package queue_test

import (
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/queue"
)

func TestADelayDoesNotStartAgainWithEachLeader(t *testing.T) {
	runBusy(t, "three restarts", func(b *busy) {
		const delay, restarts = time.Minute, 3
		ordinary, err := b.store.Grant(b.Context(), delay)
		b.is(err, nil)
		began := time.Now()
		put(b.T, b.other, queue.Message{Delay: delay})
		for range restarts {
			pass(15 * time.Second)
			b.member.Restart(b.T)
		}
		if info, err := b.store.TimeToLive(b.Context(), ordinary.ID, false); err != nil || info.Remaining < delay {
			b.Errorf("an ordinary lease has %v left (%v); want its whole TTL", info.Remaining, err)
		}
		_, err = b.join(b.other).Claim(b.within(time.Hour))
		if late := time.Since(began) - delay; err != nil || late < 0 || late > (2+3*restarts)*time.Second {
			b.Errorf("the item came %v after it was due (%v)", late, err)
		}
	})
}

func TestALongPutSharesItsLeases(t *testing.T) {
	const batches, n = 10, 300
	delayed := func(d time.Duration) []queue.Message { return slices.Repeat([]queue.Message{{Delay: d}}, n) }
	expectReady := func(r *rig, want int) {
		r.Helper()
		r.equal(len(r.keys("q/ready/")), want)
	}
	// putSlowly lets 20 s pass after the first batch, and then calls resume.
	putSlowly := func(r *rig, delay time.Duration, resume func()) {
		r.join(r.other)
		stall := sync.OnceFunc(func() {
			pass(20 * time.Second)
			resume()
		})
		for _, err := range r.mine.PutBatches(r.Context(), delayed(delay)...) {
			r.is(err, nil)
			stall()
		}
	}
	run(t, "one request for a delay", func(r *rig) {
		put(r.T, r.mine, delayed(time.Minute)...)
		r.equal(r.Count("^Lease"), 1)
	})
	run(t, "one request for the DedupIDs of a batch", func(r *rig) {
		ms := make([]queue.Message, n)
		for i := range ms {
			ms[i].DedupID = strconv.Itoa(i)
		}
		ids := put(r.T, r.mine, ms...)
		r.equal(r.Count("^Lease"), batches)
		pass(5*time.Minute - time.Second)
		r.equal(slices.Equal(put(r.T, r.mine, ms...), ids), true)
	})
	run(t, "the delay counts from the call", func(r *rig) {
		putSlowly(r, time.Minute, func() {})
		pass(39 * time.Second)
		expectReady(r, 0)
		pass(4 * time.Second)
		expectReady(r, n)
	})
	run(t, "a revoked lease is replaced for the rest of the delay", func(r *rig) {
		putSlowly(r, time.Minute, func() {
			r.is(r.store.Revoke(r.Context(), r.keys("q/marks/time/")[0].Lease), nil)
		})
		pass(39 * time.Second)
		expectReady(r, n/batches)
		pass(4 * time.Second)
		expectReady(r, n)
	})
	run(t, "a call that outlasts its delay does not wait again", func(r *rig) {
		putSlowly(r, 10*time.Second, func() {})
		pass(4 * time.Second)
		expectReady(r, n)
	})
}
