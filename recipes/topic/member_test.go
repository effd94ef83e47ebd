package topic_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// forClients matches the transactions in which a member publishes for its clients.
const forClients = `put t/log/\S+ put t/receipts/[0-9a-f]+ `

// A site is a rig whose member publishes for its clients. The rig's proxy carries the member's own
// requests, and the rig has no topic "mine" other than for subscribing.
type site struct {
	*rig
	member  *membertest.Member
	network membertest.Network
	opts    []topic.Option
}

func openSite(t *testing.T, opts ...topic.Option) *site {
	s, ready := &site{rig: &rig{T: t}, opts: opts}, make(chan struct{})
	var inner *sdk.Client
	s.member = membertest.Open(t, func(r grpc.ServiceRegistrar) {
		dispatch.Register(r, dispatch.Config{
			Client: func(context.Context) (*sdk.Client, error) { <-ready; return inner, nil },
			Caller: func(context.Context) any { return nil },
			Topic: func(c *sdk.Client, s dispatch.TopicSpec) (p dispatch.Publisher) {
				topic.New(c, s.Prefix, option.Internal[topic.Option](&p),
					topic.WithMaxCount(s.MaxCount), topic.WithMaxBytes(s.MaxBytes), topic.WithMaxAge(s.MaxAge))
				return p
			},
		})
	})
	inner, s.Wire = recipetest.Wired(t, s.member.Dial)
	close(ready)
	s.store = s.member.Client(t)
	s.mine, s.other = topic.New(s.store, "t"), topic.New(s.store, "t", opts...)
	return s
}

func runSite(t *testing.T, name string, test func(*site), opts ...topic.Option) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(openSite(t, opts...)) })
	})
}

// connect returns the topic as a program sees it that reaches the member at addr.
func (s *site) connect(addr string) *topic.Topic {
	s.network.Set(addr, s.member)
	c, err := sdk.Open(s.Context(), sdk.Config{Endpoints: []string{addr}, Dial: s.network.Dial})
	s.is(err, nil)
	s.Cleanup(func() { c.Close() })
	return topic.New(c, "t", s.opts...)
}

// compete returns n publishers that have a stream to the member, at the addresses p0:1, p1:1 and so
// on. It leaves the topic empty.
func (s *site) compete(n int) (publishers []*topic.Topic) {
	for i := range n {
		publishers = append(publishers, s.connect(fmt.Sprintf("p%d:1", i)))
	}
	s.contend(publishers)
	return publishers
}

// competeThroughWire is like compete, for one publisher whose own requests pass a proxy.
func (s *site) competeThroughWire() (*topic.Topic, *recipetest.Wire) {
	c, wire := recipetest.Wired(s.T, s.member.Dial)
	p := topic.New(c, "t", s.opts...)
	s.contend([]*topic.Topic{p})
	wire.Count("")
	return p, wire
}

// contend makes the publishers open their streams, and leaves the topic empty.
func (s *site) contend(publishers []*topic.Topic) {
	for _, p := range publishers {
		for range 3 {
			s.abandon("unreadable")
			publish(s.T, p, "-")
			pass(0)
		}
		pass(0)
	}
	for _, p := range publishers {
		publish(s.T, p, "-")
	}
	s.remove("t/")
	s.Count("")
}

func TestMemberPublishesForCompetitors(t *testing.T) {
	runSite(t, "in shared transactions", func(s *site) {
		p := s.compete(3)
		s.equal(publish(s.T, p[0], "a"), int64(1))
		s.Count("")
		s.At(forClients, lasting(100*time.Millisecond))
		var calls []*publication
		for i, word := range []string{"b", "cd", "e"} {
			calls = append(calls, begin(s.Context(), p[i], strings.Split(word, "")...))
			synctest.Wait()
		}
		s.equal(results(calls...), "2 4 5")
		s.equal(s.Count("Txn"), 2)
		s.expect(topic.FromOldest(), "1:a 2:b 3:c 4:d 5:e")
		pass(time.Minute)
		s.equal(s.count("t/"), int64(6))
	})
	runSite(t, "with their limits", func(s *site) {
		p := s.compete(1)[0]
		s.At(forClients, recipetest.Pass, recipetest.Pass, recipetest.Pass)
		for _, v := range []string{"a", "b", "c"} {
			publish(s.T, p, v)
		}
		s.expect(topic.FromOldest(), "2:b 3:c")
		pass(2 * time.Minute)
		s.equal(s.count("t/log/"), int64(0))
	}, topic.WithMaxCount(2), topic.WithMaxAge(time.Minute))
	runSite(t, "but not for a publisher that has become the only one", func(s *site) {
		p := s.compete(1)[0]
		for range 12 {
			publish(s.T, p, "a")
			pass(100 * time.Millisecond)
		}
		s.Count("")
		s.equal(publish(s.T, p, "a"), int64(13))
		s.equal(s.Count("Txn"), 0)
	})
	runSite(t, "and in turn for those in the inbox", func(s *site) {
		p := s.compete(1)[0]
		s.abandon(`{"version":1,"values":["eA=="]}`)
		s.At(forClients, recipetest.Pass, recipetest.Pass)
		s.At(sequencing, recipetest.Pass)
		publish(s.T, p, "a")
		publish(s.T, p, "b")
		s.expect(topic.FromOldest(), "1:a 2:x 3:b")
	})
	runSite(t, "and leaves room for a large publication from a distant client", func(s *site) {
		c, wire := recipetest.Wired(s.T, s.member.Dial)
		publishers := s.compete(2)
		for range 1000 {
			s.At("Txn", lasting(2*time.Millisecond))
			wire.At("Txn", lasting(2500*time.Microsecond))
		}
		ctx, cancel := context.WithCancel(s.Context())
		var busy sync.WaitGroup
		for _, p := range publishers {
			busy.Go(func() {
				for ctx.Err() == nil {
					_, _ = p.Publish(ctx, nil)
				}
			})
		}

		began := time.Now()
		publish(s.T, topic.New(c, "t", topic.WithMaxCount(1000)), make([]string, 31)...) // of another group
		s.equal(time.Since(began) < 300*time.Millisecond, true)
		cancel()
		busy.Wait()
		s.ClearFaults()
		wire.ClearFaults()
	})
}

func TestFailuresOfAMemberThatPublishes(t *testing.T) {
	runSite(t, "a lost reply is resolved by the receipt", func(s *site) {
		p := s.compete(1)[0]
		publish(s.T, p, "a")
		s.At(forClients, recipetest.After(recipetest.Pass, func() { <-time.After(time.Second) }))
		call := begin(s.Context(), p, "b", "c")
		synctest.Wait()
		s.network.Set("p0:1", s.member)
		s.equal(results(call), "3")
		s.expect(topic.FromOldest(), "1:a 2:b 3:c")
	})
	runSite(t, "a request that is executed late has no effect", func(s *site) {
		p := s.compete(1)[0]
		publish(s.T, p, "a") // its receipt must not be taken for that of the next request
		s.At(forClients, delayed(recipetest.Pass))
		call := begin(s.Context(), p, "b")
		synctest.Wait()
		s.network.Set("p0:1", s.member)
		s.equal(results(call), "2")
		s.expect(topic.FromOldest(), "1:a 2:b")
	})
	runSite(t, "a canceled call is withdrawn, and those that share its transaction succeed", func(s *site) {
		p := s.compete(3)
		publish(s.T, p[0], "a")
		s.At(forClients, lasting(10*time.Millisecond), lasting(330*time.Millisecond))
		var calls []*publication
		for i, v := range []string{"b", "c", "d"} {
			calls = append(calls, begin(s.Context(), p[i], v))
			synctest.Wait()
		}
		pass(20 * time.Millisecond)
		calls[1].cancel()
		s.equal(results(calls...), "2 canceled 3")
		s.expect(topic.FromOldest(), "1:a 2:b 3:d")
	})
	runSite(t, "after a refusal, the client uses the inbox briefly", func(s *site) {
		p := s.compete(1)[0]
		s.At(forClients, recipetest.Deny)
		s.equal(publish(s.T, p, "a"), int64(1))
		s.At(forClients, recipetest.Pass)
		for range 6 {
			s.abandon("unreadable") // delays the publication by about 300 ms
			publish(s.T, p, "b")
		}
	})
	runSite(t, "a member that keeps losing to another writer declines", func(s *site) {
		p := s.compete(1)[0]
		for range 4 {
			s.At(forClients, recipetest.Before(func() { s.publish("x") }))
		}
		s.equal(publish(s.T, p, "a"), int64(5))
		s.equal(s.Count("Txn"), 4)
	})
	run(t, "a member without the service is asked once a minute", func(r *rig) {
		r.abandon("unreadable")
		for began := time.Now(); time.Since(began) < 90*time.Second; {
			r.abandon("unreadable")
			publish(r.T, r.mine, "a")
		}
		r.equal(r.Count("^Publish"), 2)
	})
}
