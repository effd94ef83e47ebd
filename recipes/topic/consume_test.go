package topic_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

type handler = func(context.Context, topic.Message) error

// A replica is a running call of Consume.
type replica struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error

	mu       sync.Mutex
	got      []topic.Message
	reported []error
}

// consume starts a replica, and waits a second. The handler may be nil.
func consume(t *testing.T, of *topic.Topic, cursor string, handle handler, opts ...topic.ConsumeOption) *replica {
	ctx, cancel := context.WithCancel(t.Context())
	p := &replica{cancel: cancel, done: make(chan struct{})}
	opts = append(opts, topic.WithErrorHandler(func(err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.reported = append(p.reported, err)
	}))
	go func() {
		defer close(p.done)
		p.err = of.Consume(ctx, cursor, func(ctx context.Context, m topic.Message) error {
			p.mu.Lock()
			p.got = append(p.got, m)
			p.mu.Unlock()
			if handle == nil {
				return nil
			}
			return handle(ctx, m)
		}, opts...)
	}()
	t.Cleanup(func() { _ = p.stop() })
	pass(time.Second)
	return p
}

func (p *replica) stop() error {
	p.cancel()
	<-p.done
	return p.err
}

func (p *replica) seen() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return show(p.got)
}

func (p *replica) errors() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return errors.Join(p.reported...)
}

// blockAt returns a handler that waits in the given message until its context ends.
func blockAt(seq int64, result error) handler {
	return func(ctx context.Context, m topic.Message) error {
		if m.Seq != seq {
			return nil
		}
		<-ctx.Done()
		return result
	}
}

var errHandler = errors.New("the handler failed")

func TestConsumersTakeTurns(t *testing.T) {
	run(t, "one is active for each cursor", func(r *rig) {
		first, second := consume(r.T, r.mine, "c", nil), consume(r.T, r.other, "c", nil)
		nested := consume(r.T, r.other, "c/d", nil)
		r.publish("a b")
		pass(time.Minute)
		r.is(first.stop(), nil)
		r.publish("c")
		pass(time.Second)
		r.equal(first.seen(), "1:a 2:b")
		r.equal(second.seen(), "3:c")
		r.equal(nested.seen(), "1:a 2:b 3:c")
		r.is(errors.Join(first.errors(), second.errors()), nil)
	})
	run(t, "another takes over from one that cannot renew its session", func(r *rig) {
		r.publish("a b c")
		r.outage("LeaseKeepAlive", time.Minute)
		first := consume(r.T, r.mine, "c", blockAt(2, nil), topic.WithSessionTTL(4*time.Second))
		second := consume(r.T, r.other, "c", nil)
		pass(4 * time.Second)
		r.equal(second.seen(), "2:b 3:c")
		pass(2 * time.Minute)
		r.equal(r.saved(), 3)
		r.is(first.errors(), sdk.ErrSessionLost)

		r.is(second.stop(), nil)
		r.publish("d")
		pass(time.Second)
		r.equal(first.seen(), "1:a 2:b 4:d")
	})
	run(t, "a save that arrives after the turn has no effect", func(r *rig) {
		first := consume(r.T, r.mine, "c", nil)
		r.At("put t/cursors/c", recipetest.Before(func() { r.remove("t/turns/") }))
		r.publish("a")
		pass(time.Second / 2)
		r.equal(r.saved(), 0)
		pass(time.Second)
		r.equal(first.seen(), "1:a 1:a")
		r.equal(r.saved(), 1)
	})
	run(t, "their keys do not outlive them", func(r *rig) {
		all := []*replica{consume(r.T, r.mine, "c", nil), consume(r.T, r.mine, "c", nil)}
		keys, err := r.store.Get(r.Context(), "t/turns/", sdk.WithPrefix())
		r.is(err, nil)
		r.equal(len(keys.KVs), 2)
		r.is(errors.Join(all[1].stop(), all[0].stop()), nil)
		keys, err = r.store.Get(r.Context(), "t/", sdk.WithPrefix())
		r.is(err, nil)
		r.equal(len(keys.KVs), 1)
	})
}

func TestConsumeSaves(t *testing.T) {
	run(t, "never ahead of the handler, and only when the cursor moves", func(r *rig) {
		r.publish("abc")
		p := consume(r.T, r.mine, "c", blockAt(3, errHandler))
		r.equal(r.saved(), 2)
		written := r.cursor().ModRevision
		pass(time.Minute)
		r.is(p.stop(), nil)
		r.is(consume(r.T, r.mine, "c", blockAt(3, errHandler)).stop(), nil)
		r.equal(r.cursor().ModRevision, written)
	})
	run(t, "in the background, at most 100 messages behind", func(r *rig) {
		p := consume(r.T, r.mine, "c", nil)
		r.At("put t/cursors/c", recipetest.Before(func() { <-time.After(2 * time.Second) }))
		r.publish(strings.Repeat(strings.Repeat("a", 50)+" ", 3))
		pass(time.Second)
		r.equal(len(strings.Fields(p.seen())), 100)
		r.equal(r.saved(), 0)
		pass(2 * time.Second)
		r.equal(r.saved(), 150)
	})
	run(t, "never backward", func(r *rig) {
		p := consume(r.T, r.mine, "c", nil)
		late := make(chan func() error, 1)
		r.At("put t/cursors/c", recipetest.Hold(late), recipetest.LoseResponse)
		r.publish("a")
		pass(time.Second)
		r.publish("b")
		pass(time.Second)
		r.is((<-late)(), nil)
		r.equal(r.saved(), 2)

		r.is(r.other.Save(r.Context(), "c", topic.Message{Seq: 4, Revision: revision(r.T, r.store) + 3}), nil)
		r.publish("c")
		pass(time.Second)
		r.equal(r.saved(), 4)
		r.publish("d e")
		pass(time.Second)
		r.equal(r.saved(), 5)
		r.is(p.errors(), nil)
	})
	run(t, "through a full store", func(r *rig) {
		r.publish("a")
		r.At("put t/turns/", recipetest.Full)
		r.At("put t/cursors/c", recipetest.Full, recipetest.Full)
		p := consume(r.T, r.mine, "c", nil)
		pass(10 * time.Second)
		r.equal(p.seen(), "1:a")
		r.equal(r.saved(), 1)
		r.is(p.errors(), sdk.ErrNoSpace)
	})
}

func TestConsumeHandlesFailures(t *testing.T) {
	run(t, "retries an error or a panic in order", func(r *rig) {
		r.publish("ab")
		var at []time.Duration
		began := time.Now()
		p := consume(r.T, r.mine, "c", func(context.Context, topic.Message) error {
			switch at = append(at, time.Since(began).Round(time.Second)); len(at) {
			case 1, 3:
				return errHandler
			case 2:
				panic("a bug")
			}
			return nil
		})
		pass(time.Minute)
		r.is(p.stop(), nil)
		r.equal(p.seen(), "1:a 1:a 1:a 1:a 2:b")
		r.equal(fmt.Sprint(at), "[0s 1s 3s 7s 7s]")
		r.is(p.errors(), errHandler)
		r.equal(strings.Contains(p.errors().Error(), "message 1, attempt 2: panic: a bug"), true)
	})
	run(t, "skips only the failing message that another program has read", func(r *rig) {
		last := r.publish("abc")
		p := consume(r.T, r.mine, "c", func(_ context.Context, m topic.Message) error {
			return map[int64]error{1: errHandler}[m.Seq]
		}, topic.WithRetryDelay(func(int) time.Duration { return time.Minute }))
		r.is(r.other.Save(r.Context(), "c", topic.Message{Seq: 2, Revision: last.Revision}), nil)
		pass(time.Minute)
		r.equal(p.seen(), "1:a 2:b 3:c")
		r.equal(r.saved(), 3)
	})
	run(t, "passes a gap to the handler", func(r *rig) {
		r.is(consume(r.T, r.mine, "c", nil).stop(), nil)
		r.publish("a b c")
		r.compact()
		r.equal(consume(r.T, r.mine, "c", nil).seen(), "2:-2 3:c")
	}, topic.WithMaxCount(1))
	run(t, "follows a topic that is deleted", func(r *rig) {
		r.publish("a b")
		p := consume(r.T, r.mine, "c", nil)
		r.remove("t/")
		r.publish("x")
		pass(5 * time.Second)
		r.equal(strings.HasSuffix(p.seen(), "1:x"), true)
		r.equal(r.saved(), 1)
	})
	run(t, "returns a permanent error", func(r *rig) {
		idle := func(context.Context, topic.Message) error { return nil }
		r.is(r.mine.Consume(r.Context(), "", idle), sdk.ErrInvalid)
		r.is(r.mine.Consume(r.Context(), "c", nil), sdk.ErrInvalid)
		r.set("t/cursors/ahead", "1 999")
		r.is(r.mine.Consume(r.Context(), "ahead", idle), topic.ErrAhead)
		r.publish("a")
		r.At("put t/cursors/c", recipetest.Pass, recipetest.Deny)
		r.is(r.mine.Consume(r.Context(), "c", idle), sdk.ErrPermissionDenied)
	})
}

func TestConsumeStops(t *testing.T) {
	run(t, "after its message, which it saves", func(r *rig) {
		r.publish("abc")
		p := consume(r.T, r.mine, "c", func(ctx context.Context, _ topic.Message) error {
			<-time.After(15 * time.Second)
			return ctx.Err()
		})
		r.is(p.stop(), nil)
		r.equal(p.seen(), "1:a")
		r.equal(r.saved(), 1)
	})
	run(t, "a handler after the grace period", func(r *rig) {
		r.publish("a")
		p := consume(r.T, r.mine, "c", blockAt(1, errHandler), topic.WithGracePeriod(time.Minute))
		began := time.Now()
		r.is(p.stop(), nil)
		r.equal(time.Since(began).Round(time.Second), time.Minute)
		r.equal(r.saved(), 0)
	})
	run(t, "soon in an outage, and reports the unsaved message", func(r *rig) {
		p := consume(r.T, r.mine, "c", nil)
		r.outage("put t/cursors/c", time.Minute)
		r.publish("a")
		pass(time.Second)
		began := time.Now()
		r.is(p.stop(), nil)
		r.equal(time.Since(began).Round(time.Second), 3*time.Second)
		r.is(p.errors(), context.DeadlineExceeded)
	})
}

func TestConsumeNeedsOnlyTheTopicsPrefix(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		root := m.EnableAuth(t, "app")
		membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "t/")
		app := topic.New(m.Login(t, "app"), "t")
		first, second := consume(t, app, "c", nil), consume(t, app, "c", nil)
		for _, p := range []*replica{first, second} {
			publish(t, app, "a")
			pass(time.Second)
			if err := errors.Join(p.stop(), p.errors()); err != nil {
				t.Error(err)
			}
		}
		if got := []string{first.seen(), second.seen()}; !slices.Equal(got, []string{"1:a", "2:a"}) {
			t.Errorf("got %q, want one message each", got)
		}
	})
}

func TestConsumeEmptiesATopicAtItsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		orders := topic.New(c, "t")
		if err := consume(t, orders, "c", nil).stop(); err != nil {
			t.Fatal(err)
		}
		for range 120 { // the cursor grows by several digits
			publish(t, orders, "a")
		}

		limit := machine.PrefixQuota{Prefix: "t/", Limit: machine.Amount{Bytes: 1, Keys: 1}}
		quota := new(emptypb.Empty)
		quota.ProtoReflect().SetUnknown(limit.Encode())
		if err := c.Conn().Invoke(t.Context(), "/musterpb.Quota/QuotaSet", quota, new(emptypb.Empty)); err != nil {
			t.Fatal(err)
		}
		var last atomic.Int64
		handle := func(_ context.Context, m topic.Message) error {
			<-time.After(100 * time.Millisecond)
			if previous := last.Swap(m.Seq); previous != m.Seq-1 {
				t.Errorf("message %d finished after %d", m.Seq, previous)
			}
			return nil
		}
		replicas := []*replica{consume(t, orders, "c", handle), consume(t, orders, "c", handle)}
		pass(time.Minute)

		r, err := c.Get(t.Context(), "t/cursors/c")
		if kv, _ := r.First(); err != nil || !strings.HasPrefix(string(kv.Value), "120 ") {
			t.Errorf("the cursor is at %q, %v; the errors are %v", kv.Value, err, replicas[0].errors())
		}
	})
}

func TestConsumeMissesNothingAfterARestore(t *testing.T) {
	for _, opts := range []restore.Options{{}, {AdvanceRevision: true}} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			prices := topic.New(m.Client(t), "t")
			publish(t, prices, "a")
			p := consume(t, prices, "c", nil)
			backup := m.View()
			publish(t, prices, "b", "c")
			pass(time.Second)
			m.Replace(t, backup, opts)
			publish(t, topic.New(m.Client(t), "t"), "x")
			pass(time.Minute)
			if err := p.stop(); err != nil || p.seen() != "1:a 2:b 3:c 1:--1 2:x" {
				t.Errorf("%+v: got %q and %v, want one gap before 2:x", opts, p.seen(), err)
			}
		})
	}
}
