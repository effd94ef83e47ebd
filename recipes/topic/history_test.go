package topic_test

import (
	"context"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/topic"
)

// follower returns a function that returns the next n messages of a subscription.
func follower(t *testing.T, of *topic.Topic, from topic.Start) func(n int) []topic.Message {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	next, stop := iter.Pull2(of.Subscribe(ctx, from))
	t.Cleanup(func() { cancel(); stop() })
	return func(n int) (all []topic.Message) {
		t.Helper()
		for range n {
			m, err, _ := next()
			if err != nil {
				t.Fatalf("after %q: %v", show(all), err)
			}
			all = append(all, m)
		}
		return all
	}
}

func TestSubscribersGetAGapAfterTheStoreIsReplaced(t *testing.T) {
	advance := restore.Options{AdvanceRevision: true}
	for name, c := range map[string]struct {
		opts                restore.Options
		empty, forget, live bool
		want                string
		count               int
	}{
		"restore":                     {opts: advance, want: "1:--1 2:x 3:y 4:z", count: 4},
		"running subscription":        {opts: advance, live: true, want: "1:--1 2:x 3:y 4:z", count: 4},
		"position without a history":  {opts: advance, forget: true, want: "1:--1 2:x 3:y 4:z", count: 4},
		"restore that keeps revision": {want: "3:--1 4:z", count: 2},
		"new bootstrap":               {empty: true, want: "0:--1 1:x 2:y 3:z", count: 4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				prices := topic.New(m.Client(t), "t")
				publish(t, prices, "a")
				backup := m.View()
				publish(t, prices, "b")
				publish(t, prices, "c")
				next := follower(t, prices, topic.FromOldest())
				last := next(3)[2]
				if c.empty {
					backup = nil
				}
				m.Replace(t, backup, c.opts)
				fresh := topic.New(m.Client(t), "t")
				for _, v := range []string{"x", "y", "z"} {
					publish(t, fresh, v)
				}
				if c.forget {
					last.History = ""
				}
				if !c.live {
					next = follower(t, fresh, topic.FromMessage(last))
				}
				got := next(c.count)
				if show(got) != c.want {
					t.Fatalf("got %q, want %q", show(got), c.want)
				}
				if again := follower(t, fresh, topic.FromMessage(got[0]))(c.count - 1); show(again) != show(got[1:]) {
					t.Errorf("resuming after the gap: got %q, want %q", show(again), show(got[1:]))
				}
			})
		})
	}
}

func TestAPositionFromBeforeARestoreIsNotSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		prices := topic.New(m.Client(t), "t")
		backup := m.View()
		publish(t, prices, "a")
		old := follower(t, prices, topic.FromOldest())(1)[0]
		m.Replace(t, backup, restore.Options{})
		fresh := topic.New(m.Client(t), "t")
		publish(t, fresh, "x")
		// Save the old position through both Topic values. Only the second has seen the restore.
		for _, saver := range []*topic.Topic{prices, fresh} {
			if err := saver.Save(t.Context(), "c", old); err != nil {
				t.Fatal(err)
			}
			if got := show(follower(t, fresh, topic.FromCursor("c"))(1)); got != "1:x" {
				t.Errorf("got %q, want 1:x", got)
			}
		}
	})
}

func TestAPublisherNoticesAnotherTailAtTheSameRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		prices := topic.New(m.Client(t), "t")
		publish(t, prices, "a")
		m.Replace(t, nil, restore.Options{})
		publish(t, topic.New(m.Client(t), "t"), "x", "y")
		if seq := publish(t, prices, "z"); seq != 3 {
			t.Errorf("published as number %d, want 3", seq)
		}
	})
}

func TestAStoredCursorMissesNothingAfterARestore(t *testing.T) {
	for _, opts := range []restore.Options{{}, {AdvanceRevision: true}} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			prices := topic.New(m.Client(t), "t")
			next := follower(t, prices, topic.FromOldest())
			save := func() {
				if err := prices.Save(t.Context(), "c", next(1)[0]); err != nil {
					t.Fatal(err)
				}
			}
			publish(t, prices, "a", "b")
			save()
			backup := m.View()
			publish(t, prices, "c")
			save()
			save()
			m.Replace(t, backup, opts)
			fresh := topic.New(m.Client(t), "t")
			publish(t, fresh, "x", "y")
			if got := show(follower(t, fresh, topic.FromCursor("c"))(3)); got != "2:b 3:x 4:y" {
				t.Errorf("%+v: got %q", opts, got)
			}
		})
	}
}

func TestAPositionWithoutAHistoryGetsAGapAfterARestore(t *testing.T) {
	// In the first case, the restored topic ends before the saved position. In the second, it has
	// been trimmed up to that position.
	for _, since := range []string{"", "xyz"} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			prices := topic.New(m.Client(t), "t")
			publish(t, prices, "a")
			backup := m.View()
			publish(t, prices, "b", "c")
			last := follower(t, prices, topic.FromOldest())(3)[2]
			last.History = ""
			m.Replace(t, backup, restore.Options{AdvanceRevision: true})
			fresh := topic.New(m.Client(t), "t", topic.WithMaxCount(1))
			for _, v := range since {
				publish(t, fresh, string(v))
			}
			if got := follower(t, fresh, topic.FromMessage(last))(1); got[0].Missed != -1 {
				t.Errorf("after %q: got %q, want a gap", since, show(got))
			}
		})
	}
}

func TestAPositionWithoutAHistoryGetsNoGapIfOnlyItsMessageIsTrimmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		prices := topic.New(c, "t", topic.WithMaxCount(2))
		publish(t, prices, "a")
		last := follower(t, prices, topic.FromOldest())(1)[0]
		last.History = ""
		write := func() int64 {
			r, err := c.Put(t.Context(), "x", nil)
			if err != nil {
				t.Fatal(err)
			}
			return r.Header.Revision
		}
		write()
		publish(t, prices, "b")
		publish(t, prices, "c")
		if err := c.Compact(t.Context(), write()); err != nil {
			t.Fatal(err)
		}
		if got := show(follower(t, prices, topic.FromMessage(last))(2)); got != "2:b 3:c" {
			t.Errorf("got %q, want 2:b 3:c", got)
		}
	})
}
