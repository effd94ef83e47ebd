package topic

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/sdk"
)

// errMoved interrupts a subscription, or a handler, whose cursor was moved.
var errMoved = errors.New("topic: the cursor was moved")

// A follower watches a subscription's cursor for moves.
type follower struct {
	// latest is the value that the last move wrote, or the first value that was read.
	latest  atomic.Pointer[cursorvalue.Value]
	running sync.WaitGroup

	mu struct {
		sync.Mutex
		listeners []func() // called after latest has changed
	}
}

// A cursor that is saved more than busySaves times within pollInterval is read at that interval,
// because a watch would send an event for each save.
const (
	busySaves    = 10
	pollInterval = 500 * time.Millisecond
)

// run follows the cursor after the given revision, until ctx ends. It also reads the cursor if its
// watch fails, so that a limit on watches does not end the subscription.
func (f *follower) run(ctx context.Context, t *Topic, name string, rev int64) {
	for backoff := retry.Jittered(time.Second, 5*time.Second); ; {
		version, err := f.watchUntilBusy(ctx, t, name, rev)
		if err != nil && !backoff.Wait(ctx) {
			return
		}

		for isBusy := true; isBusy; {
			if !retry.Sleep(ctx, pollInterval) {
				return
			}
			kv, v, at, _ := t.readCursor(ctx, name) // the subscription's own requests report a failure
			f.observe(v)
			isBusy = at == 0 || kv.Version-version > busySaves
			rev, version = at, kv.Version
		}
	}
}

// watchUntilBusy returns the version of the cursor's key at which it was found to be busy.
func (f *follower) watchUntilBusy(ctx context.Context, t *Topic, name string, rev int64) (int64, error) {
	since, saves := time.Now(), 0
	for b, err := range t.client.Watch(ctx, t.cursor(name), sdk.WithRev(rev+1), sdk.WithFilterDelete()) {
		if err != nil {
			return 0, err
		}
		if time.Since(since) > pollInterval {
			since, saves = time.Now(), 0
		}
		for _, e := range b.Events {
			v, _ := cursorvalue.Parse(e.KV.Value) // an invalid value has no mark
			f.observe(v)
			if saves++; saves > busySaves {
				return e.KV.Version, nil
			}
		}
	}
	return 0, context.Cause(ctx)
}

// observe notes a value of the cursor. One without a mark is never a move: the cursor was deleted
// or overwritten.
func (f *follower) observe(v cursorvalue.Value) {
	if v.At == 0 || v.Mark == f.latest.Load().Mark {
		return
	}
	f.latest.Store(&v)

	f.mu.Lock()
	defer f.mu.Unlock()
	for _, listener := range f.mu.listeners {
		listener()
	}
}

// listen calls check now, and after each move until a matching call of unlisten. The calls must nest.
func (f *follower) listen(check func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.listeners = append(f.mu.listeners, check)
	check()
}

func (f *follower) unlisten() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.listeners = f.mu.listeners[:len(f.mu.listeners)-1]
}

// follow starts the follower with a value that was read at revision rev.
func (s *subscription) follow(ctx context.Context, name string, v cursorvalue.Value, rev int64) {
	f := new(follower)
	f.latest.Store(&v)
	f.running.Go(func() { f.run(ctx, s.Topic, name, rev) })
	s.follower = f
}

// isMoved reports whether there is a move that the subscription has not applied.
func (s *subscription) isMoved() bool {
	return s.follower != nil && s.follower.latest.Load().Mark != s.mark
}

// untilMoved runs a step of the subscription. It returns errMoved if a move interrupts the step.
func (s *subscription) untilMoved(ctx context.Context, step func(context.Context) error) error {
	if s.follower == nil {
		return step(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	applied := s.mark
	s.follower.listen(func() {
		if s.follower.latest.Load().Mark != applied {
			cancel(errMoved)
		}
	})
	defer s.follower.unlisten()

	err := step(ctx)
	if !errors.Is(err, errStopped) && errors.Is(context.Cause(ctx), errMoved) {
		return errMoved
	}
	return err
}

// applyMove continues the subscription at the cursor, unless it is already beyond a skip or trim.
func (s *subscription) applyMove(ctx context.Context) error {
	v := *s.follower.latest.Load()
	here := cursorvalue.Delivery{Seq: s.seq, Revision: max(s.rev, s.next-1)}
	if s.seq >= 0 {
		here.Revision = s.rev
	}
	isSeek := v.Replaces(s.epoch)
	s.mark = v.Mark
	if v.Epoch != 0 {
		s.epoch = v.Epoch
	}
	here.Epoch = s.epoch
	if s.isForeign(s.history) || (!isSeek && !v.Rejects(here)) {
		return nil
	}

	missed := v.Missed
	if !isSeek && s.seq >= 0 {
		missed = v.Trimmed - s.seq
	}
	s.seq, s.rev, s.next, s.unproven = v.Seq, v.Revision, v.Revision, false
	if missed > 0 {
		return s.gap(v.Seq, missed, v.Revision)
	}
	if !isSeek {
		return nil
	}

	// A watch would search the history since that message, but only a watch finds it if a limit has
	// trimmed it since the seek.
	if next, err := s.findBefore(ctx, s.seq+1); err == nil && next.Seq > s.seq {
		return nil
	}
	return s.read(ctx, false)
}

// isRejected reports whether a skip or a seek has passed m. A trim rejects no message.
func isRejected(mark cursorvalue.Mark, m Message) bool {
	d := m.delivery()
	return mark.Follows(d) || (mark.Passes(d) && m.Seq > mark.Trimmed)
}

// AwaitMove waits until [Topic.Skip] or [Topic.Seek] has moved the named cursor from m, which a
// subscription of that cursor has delivered. The subscriber can then stop its work on m, as
// [Topic.Consume] does. AwaitMove waits through outages, and returns an error when ctx ends.
func (t *Topic) AwaitMove(ctx context.Context, cursor string, m Message) error {
	_, v, rev, err := t.readCursor(ctx, cursor)
	if err != nil && !errors.Is(err, ErrNoCursor) {
		return t.describe(err)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	f := new(follower)
	f.latest.Store(&v)
	f.listen(func() {
		if isRejected(f.latest.Load().Mark, m) {
			cancel(errMoved)
		}
	})
	f.run(ctx, t, cursor, rev)
	if errors.Is(context.Cause(ctx), errMoved) {
		return nil
	}
	return t.describe(stopReason(ctx))
}

// takeBack makes the last delivery count as not made, so that a trim reports it in its gap.
func (s *subscription) takeBack(m Message) { s.seq = min(s.seq, max(m.Seq-max(m.Missed, 1), 0)) }
