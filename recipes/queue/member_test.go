package queue_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// pairing matches a transaction in which the member adds an item and claims it for a waiting
// consumer at once.
const pairing = `put q/items/\S+ put q/held/`

// busy is a rig whose member has the dispatch service. That service's transactions pass through the
// fault-injecting proxy.
type busy struct {
	*rig
	member *membertest.Member

	mu      sync.Mutex
	handled map[string]int // how many times each value was handled
	puts    int
}

func runBusy(t *testing.T, name string, test func(*busy)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var inner *sdk.Client
			ready := make(chan struct{})
			m := membertest.Open(t, func(r grpc.ServiceRegistrar) {
				dispatch.Register(r, dispatch.Config{
					Client: func(context.Context) (*sdk.Client, error) { <-ready; return inner, nil },
					Caller: func(context.Context) any { return nil },
				})
			})
			inner, wire := recipetest.Wired(t, m.Dial)
			close(ready)
			store := m.Client(t)
			r := &rig{t, wire, store, nil, queue.New(m.Client(t), "q"), queue.New(store, "q")}
			test(&busy{rig: r, member: m, handled: map[string]int{}})
		})
	})
}

// endless is the value of an item that occupies its worker until the workers stop.
const endless = "endless"

// work runs three workers on a new client until stop is called.
func (b *busy) work() (stop func()) {
	ctx, cancel := context.WithCancel(b.Context())
	q := queue.New(b.member.Client(b.T), "q")
	var wg sync.WaitGroup
	wg.Go(func() {
		b.is(queue.Work(ctx, q, 3, func(_ context.Context, item *queue.Item) error {
			if string(item.Value) == endless {
				<-ctx.Done()
				return nil
			}
			b.mu.Lock()
			defer b.mu.Unlock()
			b.handled[string(item.Value)]++
			b.equal(item.Attempt, 1)
			return nil
		}, queue.WithErrorHandler(func(err error) { b.Error(err) })), nil)
	})
	synctest.Wait()
	return func() {
		cancel()
		wg.Wait()
	}
}

// produce puts an item every millisecond.
func (b *busy) produce(n int) {
	for range n {
		b.puts++
		put(b.T, b.mine, text(fmt.Sprint(b.puts)))
		pass(time.Millisecond)
	}
}

// drained stops the workers, and checks that each item was handled once and that no key is left.
func (b *busy) drained(stop func()) {
	b.Helper()
	pass(moment)
	stop()
	b.equal(len(b.handled), b.puts)
	for value, n := range b.handled {
		if n != 1 {
			b.Errorf("item %s was handled %d times", value, n)
		}
	}
	for _, kv := range b.keys("q/") {
		// Only tombstones may remain. A put whose reply was lost leaves one under items/, with a
		// lease.
		if kv.Lease == 0 || kv.Key > "q/j" {
			b.Errorf("%s is left", kv.Key)
		}
	}
}

func TestTheMemberDispatchesABusyQueue(t *testing.T) {
	runBusy(t, "most items go directly to a worker", func(b *busy) {
		stop := b.work()
		b.produce(100)
		if n := b.Count(pairing); n < 70 {
			b.Errorf("%d of 100 items were handed over by the member", n)
		}
		b.drained(stop)
	})
	runBusy(t, "a consumer without a stream gets a share", func(b *busy) {
		// A shared item goes to a random wait slot. With two workers occupied, the third is never idle
		// for long enough to get a slot, so the first share must reach the new consumer.
		stop := b.work()
		b.produce(10)
		put(b.T, b.mine, text(endless), text(endless))
		b.produce(40)
		call := b.wait(b.join(b.other), 1)
		b.equal(len(b.keys("q/waiting/")), 1)
		b.produce(2 * 32)
		stop()
		call.giveUp()
		<-call.done
		b.equal(len(call.items), 1)
	})
}

func TestMemberFaultsLoseAndDuplicateNoItems(t *testing.T) {
	for name, call := range map[string]string{"pair": pairing, "ack": acking, "seat": sitting} {
		for kind, fault := range map[string]recipetest.Fault{
			"lost request": recipetest.LoseRequest, "lost answer": recipetest.LoseResponse,
			"denied": recipetest.Deny, "lease gone": recipetest.LeaseGone,
		} {
			runBusy(t, name+", "+kind, func(b *busy) {
				stop := b.work()
				b.produce(30)
				b.At(call, fault)
				b.produce(10)
				b.drained(stop)
			})
		}
		runBusy(t, name+", executed late", func(b *busy) {
			stop := b.work()
			b.produce(30)
			late := make(chan func() error, 1)
			b.At(call, recipetest.Hold(late))
			b.produce(10)
			pass(moment)
			if len(late) == 0 {
				stop()
				b.Fatalf("the member sent no transaction that matches %q", call)
			}
			b.is((<-late)(), nil)
			b.produce(10)
			b.drained(stop)
		})
	}
}

func TestWorkersThatStopWhileTheMemberHoldsTheirWaitsKeepNothing(t *testing.T) {
	runBusy(t, "stop", func(b *busy) {
		stop := b.work()
		b.produce(40)
		stop()
		b.produce(10)
		b.equal(len(b.keys("q/waiting/"))+len(b.keys("q/held/")), 0)
		b.drained(b.work())
	})
}
