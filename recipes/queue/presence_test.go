package queue_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// waitingWorker joins the queue with a one-hour session TTL, and waits for an item until the test
// ends.
func waitingWorker(t *testing.T, c *sdk.Client) <-chan error {
	s, err := sdk.NewSession(t.Context(), c, sdk.WithTTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Orphan)
	w, ended := join(t, queue.New(c, "q", queue.WithMaxAttempts(1)), s), make(chan error, 1)
	go func() {
		_, err := w.Claim(t.Context())
		ended <- err
	}()
	pass(time.Second)
	return ended
}

// servesAll puts items in a queue and checks that the client c receives them all within ten
// seconds. Each item must arrive on its first delivery attempt.
func servesAll(t *testing.T, c *sdk.Client) {
	t.Helper()
	q := queue.New(c, "q")
	w := join(t, q, recipetest.Session(t, c))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	stored := make(chan struct{})
	defer func() { <-stored }() // the items may arrive before Put has returned
	time.AfterFunc(moment, func() {
		defer close(stored)
		put(t, q, text("a"), text("a"), text("a"))
	})
	for range 3 {
		item, err := w.Claim(ctx)
		if err != nil || item.Attempt != 1 {
			t.Fatalf("got %+v, %v; want a first attempt", item, err)
		}
		ack(t, item)
	}
}

func TestAnAbsentConsumerDelaysOthersOnlyBriefly(t *testing.T) {
	for name, isKeeper := range map[string]bool{"keeper": true, "waiter": false} {
		t.Run("dead "+name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				living := m.Client(t)
				if !isKeeper {
					join(t, queue.New(living, "q"), recipetest.Session(t, living))
					synctest.Wait()
				}
				var dead atomic.Bool
				var conn atomic.Value
				dying, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: func(ctx context.Context, addr string) (net.Conn, error) {
					if dead.Load() {
						return nil, net.ErrClosed
					}
					c, err := m.Dial(ctx, addr)
					if err == nil {
						conn.Store(c)
					}
					return c, err
				}})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() {
					dying.Close()
					// The client is still retrying to revoke its leases. Wait until the backoff
					// delays of those attempts have passed.
					pass(time.Minute)
				})
				waitingWorker(t, dying)
				dead.Store(true)
				conn.Load().(net.Conn).Close()
				servesAll(t, living)
			})
		})
	}
	t.Run("revoked role", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			root := m.EnableAuth(t, "ann", "bob")
			membertest.Grant(t, root, "ann", authpb.Permission_READWRITE, "q/")
			membertest.Grant(t, root, "bob", authpb.Permission_READWRITE, "q/")
			ended := waitingWorker(t, m.Login(t, "ann"))
			if _, err := pb.NewAuthClient(root.Conn()).UserRevokeRole(t.Context(), &pb.AuthUserRevokeRoleRequest{Name: "ann", Role: "ann"}); err != nil {
				t.Fatal(err)
			}
			servesAll(t, m.Login(t, "bob"))
			if err := is("the claim", <-ended, sdk.ErrPermissionDenied); err != nil {
				t.Error(err)
			}
		})
	})
}

func TestAnOffer(t *testing.T) {
	const accepting = `put q/held/\S+/=`
	for name, fault := range map[string]recipetest.Fault{"request": recipetest.LoseRequest, "answer": recipetest.LoseResponse} {
		run(t, "is accepted once although the "+name+" is lost", func(r *rig) {
			r.join(r.other)
			call := r.wait(r.join(r.mine), 1)
			r.At(accepting, fault)
			r.put("a")
			r.ends(call, "a1", nil)
			ack(r.T, call.items[0])
		})
	}
	run(t, "that was withdrawn meanwhile is made again", func(r *rig) {
		r.join(r.other)
		call := r.wait(r.join(r.mine), 1)
		r.At(accepting, recipetest.Before(func() {
			r.remove("q/present/")
			<-time.After(moment / 4)
		}))
		r.put("a")
		pass(moment)
		r.ends(call, "a1", nil)
	})
	run(t, "is not needed while the consumer is busy", func(r *rig) {
		r.join(r.other)
		w := r.join(r.mine)
		for _, step := range []struct {
			idle    time.Duration
			accepts int
		}{{0, 1}, {0, 0}, {2 * time.Second, 1}} {
			call := r.wait(w, 1)
			pass(step.idle)
			r.put("a")
			r.ends(call, "a1", nil)
			r.equal(r.Count(accepting), step.accepts)
		}
	})
}

func TestTheClaimersLimitOfAttemptsApplies(t *testing.T) {
	for name, giveBack := range map[string]func(*rig, *worker, *queue.Item){
		"to the dispatcher": func(r *rig, w *worker, _ *queue.Item) { r.revoke(w) },
		"after Resume": func(r *rig, w *worker, item *queue.Item) {
			item.Detach()
			resumed, err := r.other.Resume(r.Context(), w.session, item.ID)
			r.is(err, nil)
			r.is(resumed.Nack(r.Context(), 0, ""), nil)
		},
	} {
		run(t, name, func(r *rig) {
			r.join(r.other)
			w := r.join(queue.New(r.store, "q", queue.WithMaxAttempts(1)))
			r.put("a")
			giveBack(r, w, r.takes(w, 1, "a1")[0])
			pass(moment)
			r.equal(len(r.keys("q/dead/")), 1)
		})
	}
}

func TestReadersSeeItemsNotYetRequeued(t *testing.T) {
	run(t, "due and orphaned", func(r *rig) {
		r.stallDispatcher()
		last, dies, lives := r.join(queue.New(r.store, "q", queue.WithMaxAttempts(1))), r.join(r.other), r.join(r.other)
		r.put("abc" + strings.Repeat("d", 31))
		for i, w := range []*worker{last, dies, lives} {
			r.takes(w, 1, "abc"[i:i+1]+"1")
			pass(moment)
		}
		put(r.T, r.other, queue.Message{Value: []byte("e"), Delay: 2 * time.Second}, queue.Message{Delay: time.Hour})
		r.revoke(last)
		r.revoke(dies)
		pass(5 * time.Second)
		s, err := r.mine.Stats(r.Context())
		r.is(err, nil)
		s.Oldest = 0
		r.equal(s, queue.Stats{Ready: 33, Working: 1, Delayed: 1, Dead: 1, Consumers: 1})
		r.lists(r.mine.Peek(r.Context()), "b1"+orphaned+strings.Repeat("d0", 31)+"e0")
		r.lists(r.mine.Dead(r.Context()), "a1"+orphaned)
		n, err := r.mine.Replay(r.Context())
		r.is(err, nil)
		r.equal(n, 1)
	})
}

func TestManyWaiters(t *testing.T) {
	run(t, "do not all replace a stalled dispatcher", func(r *rig) {
		r.stallDispatcher()
		w := r.join(r.mine)
		r.wait(w, 1)
		r.put(strings.Repeat("a", 300))
		r.At(handing, recipetest.Before(func() { <-time.After(3 * time.Second) }))
		var claims sync.WaitGroup
		for range 200 {
			claims.Go(func() { claim(r.T, w.Consumer) })
		}
		claims.Wait()
		if n := r.Count(handing); n > 10 {
			r.Errorf("%d transactions handed out 200 items", n)
		}
	})
	run(t, "each get their own result from shared transactions", func(r *rig) {
		r.At(putting, recipetest.Pass, recipetest.LoseResponse, recipetest.LoseRequest)
		ids := make([]string, 200)
		var puts sync.WaitGroup
		for i := range ids {
			puts.Go(func() { ids[i] = put(r.T, r.mine, text("a"))[0] })
		}
		puts.Wait()
		var stored []string
		for e, err := range r.other.Peek(r.Context()) {
			r.is(err, nil)
			stored = append(stored, e.ID)
		}
		slices.Sort(ids)
		r.equal(slices.Equal(stored, ids), true)
	})
}

func TestCloseFinishesAfterAnOutage(t *testing.T) {
	run(t, "and leaves only the item", func(r *rig) {
		w, _ := r.holding()
		r.At("del q/waiting/", slices.Repeat([]recipetest.Fault{recipetest.Busy}, 20)...)
		w.Close()
		pass(time.Minute)
		r.ready("a0")
		r.equal(len(r.keys("q/")), 2)
	})
}
