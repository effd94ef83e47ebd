package topic_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// requests matches what a publisher asks of the store, but not the SDK's check of a new connection.
const requests = "^(Position|Append|Resolve|Txn|Range|Lease)"

func TestRarePublicationsAreCheap(t *testing.T) {
	run(t, "a new Topic makes two requests, of which one writes", func(r *rig) {
		r.publish("a")
		before := r.member.View().Index
		publish(r.T, r.mine, "b")
		r.equal(r.Count(requests), 2)
		r.equal(r.member.View().Index, before+1)
	})
	runBoth(t, "a lone publisher makes one a minute", func(r *rig) {
		r.publish("a")
		publish(r.T, r.mine, "b")
		for range 3 {
			r.Count("")
			pass(time.Minute)
			publish(r.T, r.mine, "c")
			r.equal(r.Count(requests), 1)
		}
	})
}

func TestAStreamLastsOnlyWhileItIsUsed(t *testing.T) {
	run(t, "by a program", func(r *rig) {
		publish(r.T, r.mine, "a")
		pass(900 * time.Millisecond)
		r.equal(r.Appenders.Load(), int64(1))
		pass(200 * time.Millisecond)
		r.equal(r.Appenders.Load(), int64(0))
		r.equal(publish(r.T, r.mine, "b"), int64(2))
	})
	run(t, "by a caller with credentials of its own", func(r *rig) {
		r.equal(results(begin(metadata.AppendToOutgoingContext(r.Context(), "k", "v"), r.mine, "a")), "1")
		pass(0)
		r.equal(r.Appenders.Load(), int64(0))
	})
	run(t, "and its client is open", func(r *rig) {
		c, wire := recipetest.Wired(r.T, r.member.Dial)
		to := topic.New(c, "t")
		publish(r.T, to, "a")
		r.is(c.Close(), nil)
		pass(0)
		r.equal(wire.Appenders.Load(), int64(0))
		_, err := to.Publish(r.Context(), nil)
		r.is(err, sdk.ErrClosed)
		r.equal(errors.Is(err, sdk.ErrUnknownOutcome), false)
	})
}

func TestAPublisherChangesItsRoute(t *testing.T) {
	run(t, "with what its member supports", func(r *rig) {
		publish(r.T, r.mine, "a")
		r.NoAppend.Store(true)
		publish(r.T, r.mine, "b")
		r.NoAppend.Store(false)
		pass(2 * time.Second)
		r.publish("c")
		r.Count("")
		publish(r.T, r.mine, "d")
		r.equal(r.Count("Append"), 1)
		r.expect(topic.FromOldest(), "2:b 3:c 4:d")
	}, topic.WithMaxCount(3))
}

// A freezable is a connection that can stop delivering requests.
type freezable struct {
	net.Conn
	frozen *atomic.Bool
}

func (c freezable) Write(b []byte) (int, error) {
	if c.frozen.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestAPublisherInAnOutage(t *testing.T) {
	run(t, "leaves a frozen member long before its deadline", func(r *rig) {
		var frozen atomic.Bool
		var first atomic.Pointer[string]
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := r.member.Dial(ctx, addr)
			first.CompareAndSwap(nil, &addr)
			if *first.Load() == addr {
				conn = freezable{conn, &frozen}
			}
			return conn, err
		}
		c := must.Get(sdk.Open(r.Context(), sdk.Config{Endpoints: []string{"a:1", "b:1"}, Dial: dial}))
		defer c.Close()
		to := topic.New(c, "t")
		publish(r.T, to, "a")

		frozen.Store(true)
		ctx, cancel := context.WithTimeout(r.Context(), 4*time.Second)
		defer cancel()
		r.equal(results(begin(ctx, to, "b")), "2")
		r.is(ctx.Err(), nil)
	})
	runBoth(t, "repeats an unanswered request after the client's timeout", func(r *rig) {
		r.At(writes, recipetest.Before(func() { <-time.After(8 * time.Second) }))
		began := time.Now()
		r.equal(publish(r.T, r.mine, "a"), int64(1))
		r.equal(time.Since(began).Round(time.Second), 5*time.Second)
		pass(5 * time.Second)
		r.expect(topic.FromOldest(), "1:a")
	})
	run(t, "waits for its deadline, or else for the client's timeout", func(r *rig) {
		refuse := func(context.Context, string) (net.Conn, error) { return nil, errors.New("refused") }
		c := must.Get(sdk.Open(r.Context(), sdk.Config{Endpoints: []string{"a:1"}, Dial: refuse}))
		defer c.Close()
		patient, cancel := context.WithTimeout(r.Context(), 22*time.Second)
		defer cancel()
		began := time.Now()
		for i, ctx := range []context.Context{r.Context(), patient} {
			_, err := topic.New(c, "t").Publish(ctx, nil)
			r.is(err, sdk.ErrUnavailable)
			r.is(err, context.DeadlineExceeded)
			r.equal(errors.Is(err, sdk.ErrUnknownOutcome) || errors.Is(err, context.Canceled), false)
			r.equal(strings.Contains(err.Error(), "refused"), true)
			r.equal(time.Since(began), []time.Duration{5 * time.Second, 22 * time.Second}[i])
		}
	})
}

func TestCompetingPublishers(t *testing.T) {
	runBoth(t, "seldom send a large message twice", func(r *rig) {
		publishers, size, sends := 200, 256<<10, 1
		if r.held {
			size, sends = 1<<10, 10
		}
		c, wire := recipetest.Wired(r.T, r.member.Dial)
		wire.SetLatency(time.Millisecond)
		r.publish("a")
		value := make([]byte, size)
		var all sync.WaitGroup
		for i := range publishers {
			all.Go(func() {
				<-time.After(time.Duration(i) * 100 * time.Microsecond)
				_, err := topic.New(c, "t", topic.WithMaxCount(4)).Publish(r.Context(), value)
				r.is(err, nil)
			})
		}
		all.Wait()
		if n := wire.Count(writes); n > publishers*sends {
			r.Errorf("%d publications took %d writes", publishers, n)
		}
	})
	runBoth(t, "do not starve a distant one", func(r *rig) {
		c, wire := recipetest.Wired(r.T, r.member.Dial)
		wire.SetLatency(2 * time.Millisecond)
		r.SetLatency(20 * time.Millisecond)
		ctx, cancel := context.WithTimeout(r.Context(), 3*time.Second)
		var busy sync.WaitGroup
		busy.Go(func() {
			for near := topic.New(c, "t"); ctx.Err() == nil; {
				_, _ = near.Publish(ctx, nil)
			}
		})
		_, err := r.mine.Publish(ctx, nil)
		r.is(err, nil)
		cancel()
		busy.Wait()
		pass(time.Second)
	})
}
