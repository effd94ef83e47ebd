package topic_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// cursor returns the key of the cursor "c", or a zero value.
func (r *rig) cursor() sdk.KV {
	got, err := r.store.Get(r.Context(), "t/cursors/c")
	r.is(err, nil)
	kv, _ := got.First()
	return kv
}

// saved returns the sequence number in the cursor "c", or -1 if it does not exist.
func (r *rig) saved() int {
	v, err := cursorvalue.Parse(r.cursor().Value)
	if err != nil {
		return -1
	}
	return int(v.Seq)
}

// outage makes the matching calls fail for d, as if the cluster had no leader.
func (r *rig) outage(call string, d time.Duration) {
	noLeader := func(func() error) error { return rpctypes.ErrGRPCNoLeader }
	r.At(call, slices.Repeat([]recipetest.Fault{noLeader}, 10_000)...)
	end := time.AfterFunc(d, func() { r.ClearFaults() })
	r.Cleanup(func() {
		end.Stop()
		r.ClearFaults()
	})
}

func TestSaveInAnOutage(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		endless                    bool
		deadline, cancelAt, outage time.Duration
		err                        error
		atLeast, below             time.Duration
	}{
		"waits":     {outage: 30 * s, atLeast: 30 * s, below: 33 * s},
		"no end":    {endless: true, outage: 30 * s, err: sdk.ErrNoLeader, below: 6 * s},
		"deadline":  {deadline: 9 * s, outage: 30 * s, err: context.DeadlineExceeded, atLeast: 9 * s, below: 10 * s},
		"stop":      {cancelAt: 9 * s, outage: 30 * s, err: context.Canceled, atLeast: 12 * s, below: 13 * s},
		"late stop": {cancelAt: 9 * s, outage: 10 * s, atLeast: 10 * s, below: 12 * s},
	} {
		run(t, name, func(r *rig) {
			m := r.publish("a")
			ctx, cancel := context.WithTimeout(r.Context(), time.Hour)
			defer cancel()
			switch {
			case c.endless:
				ctx = context.WithoutCancel(ctx)
			case c.deadline != 0:
				ctx, cancel = context.WithTimeout(ctx, c.deadline)
				defer cancel()
			case c.cancelAt != 0:
				time.AfterFunc(c.cancelAt, cancel)
			}

			r.outage("put t/cursors/c", c.outage)
			began := time.Now()
			r.is(r.mine.Save(ctx, "c", m), c.err)
			if took := time.Since(began); took < c.atLeast || took >= c.below {
				r.Errorf("Save took %v", took)
			}
			r.equal(r.saved() == 1, c.err == nil)
		})
	}
}

func TestSaveAfterItsContextHasEnded(t *testing.T) {
	for cause, saves := range map[error]bool{
		context.Canceled: true, errors.New("terminated signal received"): true,
		context.DeadlineExceeded: false, sdk.ErrSessionLost: false,
		lock.ErrNotHeld: false, election.ErrNotLeader: false,
	} {
		run(t, cause.Error(), func(r *rig) {
			ctx, cancel := context.WithCancelCause(r.Context())
			cancel(cause)
			err := r.mine.Save(ctx, "c", r.publish("a"))
			r.equal(r.saved() == 1, saves)
			r.equal(err == nil, saves)
			r.equal(errors.Is(err, cause), !saves)
		})
	}
	run(t, "makes one attempt", func(r *rig) {
		ctx, cancel := context.WithCancel(r.Context())
		cancel()
		r.At("put t/cursors/c", recipetest.LoseRequest)
		r.is(r.mine.Save(ctx, "c", r.publish("a")), sdk.ErrUnknownOutcome)
		r.equal(r.Count("put t/cursors/c"), 1)
	})
	run(t, "makes none if the deadline has passed since", func(r *rig) {
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		cancel()
		pass(time.Second)
		r.is(r.mine.Save(ctx, "c", r.publish("a")), context.Canceled)
		r.equal(r.Count("put t/cursors/c"), 0)
	})
}

func TestSaveUnderALock(t *testing.T) {
	holders := map[string]func(*rig, func(context.Context)){
		"Do": func(r *rig, work func(context.Context)) {
			_ = lock.Do(r.Context(), r.store, "l", func(ctx context.Context, _ *lock.Lock) error {
				return lock.Do(ctx, r.store, "inner", func(ctx context.Context, _ *lock.Lock) error {
					work(ctx)
					return nil
				})
			})
		},
		"Context": func(r *rig, work func(context.Context)) {
			s, err := sdk.NewSession(r.Context(), r.store)
			r.is(err, nil)
			defer s.Close(r.Context())
			l, err := lock.NewMutex(s, "l").Lock(r.Context())
			r.is(err, nil)
			work(l.Context())
		},
	}
	for name, hold := range holders {
		for _, events := range [][]string{{"stop"}, {"loss"}, {"stop", "loss"}} {
			run(t, fmt.Sprint(name, events), func(r *rig) {
				hold(r, func(ctx context.Context) {
					ctx, cancel := context.WithCancel(ctx)
					defer cancel()
					for _, event := range events {
						map[string]func(){"stop": cancel, "loss": func() { r.remove("l/") }}[event]()
						pass(2 * time.Second)
					}
					err := r.mine.Save(ctx, "c", r.publish("a"))
					lost := slices.Contains(events, "loss")
					r.equal(errors.Is(err, lock.ErrNotHeld), lost)
					r.equal(r.saved() == 1, !lost)
				})
			})
		}
	}
}

func TestAStoppingSubscriptionYieldsNoBacklog(t *testing.T) {
	for name, from := range map[string]topic.Start{"read": topic.FromOldest(), "watch": topic.FromRevision(1)} {
		run(t, name, func(r *rig) {
			r.publish("abc d")
			ctx, cancel := context.WithCancel(r.Context())
			defer cancel()
			var errs []error
			for _, err := range r.mine.Subscribe(ctx, from) {
				errs = append(errs, err)
				cancel()
			}
			r.equal(len(errs), 2)
			r.is(errs[len(errs)-1], context.Canceled)
		})
	}
}

func TestANewCursor(t *testing.T) {
	from := topic.FromCursor("c")
	run(t, "reports what it missed before its first message", func(r *rig) {
		r.expect(from, "")
		r.equal(r.saved(), 0)
		created := r.cursor().ModRevision
		r.publish("a b c")
		r.expect(from, "1:a 2:b 3:c")
		r.compact()
		r.expect(from, "2:-2 3:c")
		r.equal(r.cursor().ModRevision, created)
	}, topic.WithMaxCount(1))
	for keep, want := range []string{"", "4:d", "3:c 4:d", "2:b 3:c 4:d"} {
		run(t, fmt.Sprint("has missed nothing on a topic trimmed to ", keep), func(r *rig) {
			r.publish("a bcd")
			_, err := r.other.Trim(r.Context(), int64(keep))
			r.is(err, nil)
			r.expect(from, want)
			r.equal(r.saved(), 4-keep)
			r.expect(from, want)
			r.compact()
			r.expect(from, want)
		})
	}
	run(t, "does not replace one that is saved meanwhile", func(r *rig) {
		m := r.publish("a")
		r.publish("b")
		r.At("put t/cursors/c", recipetest.Before(func() { r.is(r.other.Save(r.Context(), "c", m), nil) }))
		r.expect(from, "2:b")
		r.equal(r.saved(), 1)
	})
	run(t, "is created although requests are lost", func(r *rig) {
		r.publish("a")
		r.At("put t/cursors/c", recipetest.LoseRequest, recipetest.LoseResponse)
		r.expect(from, "1:a")
		r.equal(r.cursor().Version, int64(1))
	})
	for name, refusal := range map[string]recipetest.Fault{"permission": recipetest.Deny, "space": recipetest.Full} {
		run(t, "is optional without "+name, func(r *rig) {
			r.publish("a b")
			r.At("put t/cursors/c", refusal)
			r.expect(from, "2:b")
			r.equal(r.saved(), -1)
		}, topic.WithMaxCount(1))
	}
	run(t, "misses nothing after a trim was undone", func(r *rig) {
		r.publish("a b")
		r.remove("t/log/0000000000000001")
		r.set("x", "")
		r.set("t/log/0000000000000001-00000000", "a")
		for range 2 {
			r.equal(read(r.T, r.mine, from, 2), "1:a 2:b")
		}
	})
}
