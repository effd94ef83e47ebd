package topic_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

func (r *rig) failure() cursorvalue.Failure {
	return must.Get(cursorvalue.Parse(r.cursor().Value)).Failure
}

func failAt(seq int64) handler {
	return func(_ context.Context, m topic.Message) error {
		if m.Seq == seq && m.Missed == 0 {
			return errHandler
		}
		return nil
	}
}

var retryHourly = topic.WithRetryDelay(func(int) time.Duration { return time.Hour })

func TestConsumeFollowsAMove(t *testing.T) {
	moves := map[string]struct {
		do   func(*rig)
		want string
	}{
		"skip": {func(r *rig) { must.Get(r.other.Skip(r.Context(), "c", 2)) }, "1:a 2:b 3:c 4:d 5:e"},
		"seek": {func(r *rig) { must.Get(r.other.Seek(r.Context(), "c", 4)) }, "1:a 2:b 4:d 5:e"},
		"end":  {func(r *rig) { must.Get(r.other.Seek(r.Context(), "c", topic.End)) }, "1:a 2:b 5:e"},
		"trim": {func(r *rig) { must.Get(r.other.Trim(r.Context(), 1)) }, "1:a 2:b 3:-2 4:d 5:e"},
	}
	for name, move := range moves {
		handlers := map[string]handler{"retrying": failAt(2), "hanging": blockAt(2, errHandler)}
		if name == "trim" {
			delete(handlers, "hanging")
		}
		for state, handle := range handlers {
			runBoth(t, name+" while "+state, func(r *rig) {
				r.publish("ab cd")
				p := consume(r.T, r.mine, "c", handle, retryHourly)
				move.do(r)
				r.publish("e")
				pass(time.Second)
				r.equal(p.seen(), move.want)
				r.equal(r.saved(), 5)
				r.equal(r.failure(), cursorvalue.Failure{})
			})
		}
	}
	run(t, "backward, after a skip", func(r *rig) {
		r.publish("abc")
		handle := failAt(3)
		p := consume(r.T, r.mine, "c", handle, retryHourly)
		must.Get(r.other.Skip(r.Context(), "c", 0))
		pass(time.Second)
		must.Get(r.other.Seek(r.Context(), "c", 2))
		pass(time.Second)
		r.equal(p.seen(), "1:a 2:b 3:c 2:b 3:c")
		r.equal(r.saved(), 2)
	})
	run(t, "whose save is late", func(r *rig) {
		r.publish("ab")
		p := consume(r.T, r.mine, "c", nil)
		unblock := r.BlockWatches()
		must.Get(r.other.Seek(r.Context(), "c", 1))
		r.is(r.other.Save(r.Context(), "c", p.got[1]), nil)
		r.equal(r.saved(), 0)
		unblock()
		pass(5 * time.Second)
		r.equal(p.seen(), "1:a 2:b 1:a 2:b")
		r.equal(r.saved(), 2)
	})
	run(t, "but lets a handler finish a trimmed message", func(r *rig) {
		r.publish("a")
		p := consume(r.T, r.mine, "c", func(ctx context.Context, _ topic.Message) error {
			<-time.After(time.Minute)
			return ctx.Err()
		})
		r.trim(0, 1)
		pass(time.Hour)
		r.equal(p.seen(), "1:a")
		r.is(p.errors(), nil)
		r.expect(topic.FromCursor("c"), "")
	})
	run(t, "past a gap only if that is skipped", func(r *rig) {
		r.publish("ab")
		r.expect(topic.FromCursor("c"), "1:a 2:b")
		r.trim(1, 1)
		p := consume(r.T, r.mine, "c", func(_ context.Context, m topic.Message) error {
			return map[int64]error{1: errHandler}[m.Missed]
		})
		pass(time.Second)
		r.equal(p.seen(), "1:-1 1:-1")
		must.Get(r.other.Skip(r.Context(), "c", 1))
		pass(time.Minute)
		r.equal(p.seen(), "1:-1 1:-1 2:b")
	})
}

func TestAMoveTakesEffectOnce(t *testing.T) {
	run(t, "if a skip is repeated", func(r *rig) {
		r.publish("abc")
		all := r.expect(topic.FromCursor("c"), "1:a 2:b 3:c")
		r.is(r.mine.ReportFailure(r.Context(), "c", all[0], errHandler), nil)
		r.At("put t/cursors/c", recipetest.LoseResponse)
		r.equal(must.Get(r.mine.Skip(r.Context(), "c", 0)), topic.Move{Next: 2, Moved: true})
		r.equal(must.Get(r.mine.Skip(r.Context(), "c", 1)), topic.Move{Next: 2})
		_, err := r.mine.Skip(r.Context(), "c", 0)
		r.is(err, topic.ErrPosition)

		r.is(r.mine.ReportFailure(r.Context(), "c", all[0], errHandler), nil)
		r.equal(r.failure(), cursorvalue.Failure{})
		r.expect(topic.FromCursor("c"), "2:b 3:c")

		r.is(r.mine.ReportFailure(r.Context(), "c", all[1], errHandler), nil)
		_, err = r.mine.Skip(r.Context(), "c", 0)
		r.is(err, topic.ErrPosition)
		r.equal(must.Get(r.mine.Skip(r.Context(), "c", 2)), topic.Move{Next: 3, Moved: true})
	})
	run(t, "if the response to a seek is lost", func(r *rig) {
		r.publish("ab")
		p := consume(r.T, r.other, "c", nil)
		r.At("put t/cursors/c", recipetest.After(recipetest.LoseResponse, func() { <-time.After(time.Second) }))
		r.equal(must.Get(r.mine.Seek(r.Context(), "c", 2)), topic.Move{Next: 2, Moved: true})
		pass(time.Second)
		r.equal(p.seen(), "1:a 2:b 2:b")
	})
	run(t, "although a subscriber saves all the time", func(r *rig) {
		r.publish("abcdef")
		for _, m := range r.expect(topic.FromCursor("c"), "1:a 2:b 3:c 4:d 5:e 6:f")[:4] {
			r.At("put t/cursors/c", recipetest.Before(func() { r.is(r.other.Save(r.Context(), "c", m), nil) }))
		}
		must.Get(r.mine.Seek(r.Context(), "c", topic.End))
		r.equal(r.Count("put t/cursors/c"), 5) // including the cursor's creation
		r.equal(r.saved(), 6)
	})
}

func TestAMoveKeepsWhatLimitsHaveTrimmed(t *testing.T) {
	for _, batches := range []string{"b c d e f", "bc de f"} {
		begin := func(r *rig) {
			r.is(r.mine.Save(r.Context(), "c", r.publish("a")), nil)
			r.publish(batches)
		}
		runBoth(t, "skip, "+batches, func(r *rig) {
			begin(r)
			must.Get(r.other.Skip(r.Context(), "c", 2))
			r.expect(topic.FromCursor("c"), "3:c 4:d 5:e 6:f")
		}, topic.WithMaxCount(2))
		run(t, "skip after a compaction, "+batches, func(r *rig) {
			begin(r)
			r.compact()
			must.Get(r.other.Skip(r.Context(), "c", 2))
			r.expect(topic.FromCursor("c"), "4:-2 5:e 6:f")
		}, topic.WithMaxCount(2))
		run(t, "trim, "+batches, func(r *rig) {
			begin(r)
			r.trim(1000, 0)
			r.expect(topic.FromCursor("c"), "2:b 3:c 4:d 5:e 6:f")
			r.trim(4, 0)
			r.expect(topic.FromCursor("c"), "2:-1 3:c 4:d 5:e 6:f")
		}, topic.WithMaxCount(2))
	}
}

func TestASubscriptionWithoutTheCursorDoesNotUndoASeek(t *testing.T) {
	run(t, "", func(r *rig) {
		r.publish("a b c")
		followed := r.expect(topic.FromCursor("c"), "1:a 2:b 3:c")[0]
		plain := r.expect(topic.FromOldest(), "1:a 2:b 3:c")[2]
		must.Get(r.other.Seek(r.Context(), "c", 2))
		r.publish("d")
		resumed := r.expect(topic.FromMessage(followed), "2:b 3:c 4:d")
		for _, m := range append(resumed, plain) {
			r.is(r.mine.Save(r.Context(), "c", m), nil)
			r.equal(r.saved(), 1)
		}
		r.expect(topic.FromCursorAfter("c", plain), "2:b 3:c 4:d")

		r.is(r.mine.Save(r.Context(), "c", r.expect(topic.FromMessage(plain), "4:d")[0]), nil)
		r.equal(r.saved(), 4)
	})
}

func TestAReaderOfOnlyThePositionFindsTheGapOfATrim(t *testing.T) {
	run(t, "", func(r *rig) {
		r.is(r.mine.Save(r.Context(), "c", r.publish("a")), nil)
		r.publish("b c")
		r.trim(0, 3)
		r.publish("d")
		position, _, _ := strings.Cut(string(r.cursor().Value), " {")
		r.set("t/cursors/c", position)
		r.expect(topic.FromCursor("c"), "3:-2 4:d")
	})
}

func TestInvalidMovesChangeNothing(t *testing.T) {
	run(t, "", func(r *rig) {
		_, err := r.mine.Seek(r.Context(), "c", 1)
		r.is(err, topic.ErrNoTopic)
		r.publish("ab")
		_, err = r.mine.Seek(r.Context(), "c", 1)
		r.is(err, topic.ErrNoCursor)

		r.expect(topic.FromCursor("c"), "1:a 2:b")
		for seq, want := range map[int64]error{-1: sdk.ErrInvalid, 4: topic.ErrPosition} {
			_, err = r.mine.Seek(r.Context(), "c", seq)
			r.is(err, want)
			_, err = r.mine.Skip(r.Context(), "c", seq)
			r.is(err, want)
		}
		r.equal(r.cursor().Version, int64(1))
	})
}

func TestTrimMovesOnlyCursors(t *testing.T) {
	run(t, "of any number", func(r *rig) {
		first := r.publish("a")
		r.publish("b")
		for i := range 70 {
			r.is(r.other.Save(r.Context(), fmt.Sprint(i), first), nil)
		}
		r.set("t/cursors/c", "1 2 buckle my shoe")
		r.trim(0, 2)
		r.expect(topic.FromCursor("9"), "2:-1")
		r.equal(r.cursor().Version, int64(1))
	})
	for name, refusal := range map[string]recipetest.Fault{"permission": recipetest.Deny, "space": recipetest.Full} {
		run(t, "and works without "+name, func(r *rig) {
			r.publish("a")
			r.expect(topic.FromCursor("c"), "1:a")
			r.At("put t/cursors/c", refusal)
			report := must.Get(r.mine.TrimAndReport(r.Context(), 0))
			r.equal(report.Deleted, int64(1))
			r.equal(strings.Contains(fmt.Sprint(report.Unmoved), `cannot move cursor "c"`), true)
			r.equal(must.Get(r.mine.TrimAndReport(r.Context(), 0)), topic.TrimReport{Moved: 1})
			r.expect(topic.FromCursor("c"), "1:-1")
		})
	}
}

func TestAFailureIsRecordedInTheCursor(t *testing.T) {
	run(t, "until the message is handled, after the position", func(r *rig) {
		r.publish("ab")
		began := time.Now()
		p := consume(r.T, r.mine, "c", func(_ context.Context, m topic.Message) error {
			if m.Seq == 2 && time.Since(began) < 5*time.Second {
				return errors.New(strings.Repeat("é", 1000))
			}
			return nil
		})
		pass(3 * time.Second)
		f := r.failure()
		r.equal(fmt.Sprint(f.Seq, f.Attempts, len(f.Error)), "2 3 1024")
		var seq, rev int64
		must.Get(fmt.Sscanf(string(r.cursor().Value), "%d %d", &seq, &rev))
		r.equal(seq, int64(1))

		pass(time.Minute)
		r.equal(string(r.cursor().Value), fmt.Sprint(2, p.got[0].Revision))
	})
	run(t, "without credentials", func(r *rig) {
		r.publish("a")
		m := r.expect(topic.FromCursor("c"), "1:a")[0]
		const plain = "KeyError: 'customer' in order 12345678"
		cause := errors.New(plain + ": postgres://app:hunter2@db/shop, host=db password=hunter2")
		r.is(r.mine.ReportFailure(r.Context(), "c", m, cause), nil)
		if got := r.failure().Error; strings.Contains(got, "hunter2") || !strings.HasPrefix(got, plain) {
			r.Errorf("got %q", got)
		}
	})
	run(t, "seldom in a tight loop", func(r *rig) {
		r.publish("a")
		consume(r.T, r.mine, "c", failAt(1), topic.WithRetryDelay(func(int) time.Duration { return time.Second / 20 }))
		pass(5 * time.Second)
		r.equal(r.failure().Attempts, int64(10))
	})
	run(t, "unless that is refused", func(r *rig) {
		r.publish("a")
		r.At("put t/cursors/c", recipetest.Pass, recipetest.Deny, recipetest.Full)
		p := consume(r.T, r.mine, "c", failAt(1))
		pass(3 * time.Second)
		r.equal(p.seen(), "1:a 1:a 1:a")
		r.equal(r.failure().Attempts, int64(1))
	})
}

func TestABusySubscriberFollowsAMoveWithoutWatchingItsSaves(t *testing.T) {
	run(t, "", func(r *rig) {
		r.publish(strings.Repeat(strings.Repeat("a", 100)+" ", 3))
		p := consume(r.T, r.mine, "c", func(context.Context, topic.Message) error {
			<-time.After(20 * time.Millisecond)
			return nil
		})
		r.Count("")
		pass(time.Second)
		r.equal(r.Count("Range t/cursors/c"), 2)

		must.Get(r.other.Seek(r.Context(), "c", 300))
		pass(time.Second)
		r.equal(strings.HasSuffix(p.seen(), " 300:a") && !strings.Contains(p.seen(), " 200:a"), true)
		r.equal(r.saved(), 300)

		pass(time.Second)
		r.Count("")
		pass(time.Minute)
		r.equal(r.Count("Range t/cursors/c"), 0)
	})
}

func TestSaveTakesOneRequest(t *testing.T) {
	run(t, "", func(r *rig) {
		r.publish("abc")
		all := r.expect(topic.FromCursor("c"), "1:a 2:b 3:c")
		r.is(r.mine.Save(r.Context(), "c", all[0]), nil)
		r.Count("")
		r.is(errors.Join(r.mine.Save(r.Context(), "c", all[1]), r.mine.Save(r.Context(), "c", all[2])), nil)
		r.equal(r.Count("t/"), 2)
	})
}
