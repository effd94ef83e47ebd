package long

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

const (
	// ageingPrefix holds the keys that are watched and restored. None of them is ever deleted.
	ageingPrefix = "/ageing/"

	largeValueSize = 20 << 10
	largeBatchKeys = 25
	largeBatchSize = largeBatchKeys * largeValueSize
)

// An ageingStep makes the nth write of a workload. Repeating it must be harmless.
type ageingStep func(ctx context.Context, n int64) error

// runThroughOutages repeats the step while the cluster is unavailable, but not after a refusal.
func (step ageingStep) runThroughOutages(ctx context.Context, n int64) error {
	ctx, cancel := context.WithTimeout(ctx, ageingTimeout)
	defer cancel()

	for {
		err := step(ctx, n)
		if !sdk.IsTransient(err) || errors.Is(err, sdk.ErrTooManyRequests) || !retry.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// An ageingWriter runs steps in the background, and fails the test if one is refused.
type ageingWriter struct {
	name  string
	steps atomic.Int64 // that have succeeded
	stop  func()       // waits for the current step
}

func (c *smallCluster) startWriter(name string, interval time.Duration, step ageingStep) *ageingWriter {
	w := &ageingWriter{name: name}
	running, cancel := context.WithCancel(c.t.Context())
	var done sync.WaitGroup
	w.stop = func() {
		cancel()
		done.Wait()
	}
	c.t.Cleanup(w.stop)

	done.Go(func() {
		var longest time.Duration
		for range retry.Ticks(running, interval) {
			began := time.Now()
			if err := step.runThroughOutages(c.t.Context(), w.steps.Load()); err != nil {
				if c.t.Context().Err() == nil {
					c.t.Errorf("%s: %v", name, err)
				}
				return
			}
			longest = max(longest, time.Since(began))
			w.steps.Add(1)
		}
		c.t.Logf("%s: %d steps, of which the longest took %.1f s", name, w.steps.Load(), longest.Seconds())
	})
	return w
}

// awaitWriters waits until each writer has begun and finished another step.
func (c *smallCluster) awaitWriters(writers ...*ageingWriter) {
	for _, w := range writers {
		before := w.steps.Load()
		c.await(w.name+" continue", func() bool { return w.steps.Load() > before+1 })
	}
}

// putBatches returns a step that writes random values to the next batch of keys under a prefix. It
// starts again at the first key after the given number of keys.
func (c *smallCluster) putBatches(prefix string, keys, batch, valueSize int64) ageingStep {
	return func(ctx context.Context, n int64) error {
		var txn sdk.Txn
		for i := range batch {
			value := make([]byte, valueSize)
			rand.Read(value)
			txn.Then = append(txn.Then, sdk.OpPut(batchKey(prefix, (n*batch+i)%keys), value))
		}

		_, err := c.client.Txn(ctx, txn)
		return err
	}
}

func batchKey(prefix string, n int64) string { return fmt.Sprintf("%s%08d", prefix, n) }

// writeLargeValues writes a volume of bytes to the given number of keys, as fast as one client can.
func (c *smallCluster) writeLargeValues(prefix string, keys, volume int64) {
	put := c.putBatches(prefix, keys, largeBatchKeys, largeValueSize)
	for n := int64(0); n*largeBatchSize < volume; n++ {
		if err := put.runThroughOutages(c.t.Context(), n); err != nil {
			c.t.Fatalf("after %d MiB: %v", n*largeBatchSize>>20, err)
		}
	}
}

// startLedger adds one key after another. The function verify checks that each member has all that
// have been acknowledged.
func (c *smallCluster) startLedger() (w *ageingWriter, verify func()) {
	const prefix = ageingPrefix + "ledger/"
	w = c.startWriter("new keys", 20*time.Millisecond, c.putBatches(prefix, math.MaxInt64, 1, 10))
	return w, func() {
		n := w.steps.Load()
		c.requireKeys(prefix, batchKey(prefix, n), n)
	}
}

// startRecipeWriters uses a queue, a lock and the registry, with a session that must last.
func (c *smallCluster) startRecipeWriters() []*ageingWriter {
	t := c.t
	session := harness.Must[*sdk.Session](t)(sdk.NewSession(t.Context(), c.client, sdk.WithTTL(ageingTimeout)))
	t.Cleanup(func() { session.Close(t.Context()) })

	const interval = 25 * time.Millisecond
	return []*ageingWriter{
		c.startWriter("queue items", interval, c.passQueueItems(session)),
		c.startWriter("locks", interval, cycleLock(session)),
		c.startWriter("registrations", interval, c.cycleInstances(session)),
	}
}

func (c *smallCluster) passQueueItems(session *sdk.Session) ageingStep {
	q := queue.New(c.client, "jobs")
	consumer := harness.Must[*queue.Consumer](c.t)(q.Join(c.t.Context(), session))
	c.t.Cleanup(consumer.Close)

	return func(ctx context.Context, _ int64) error {
		if _, err := q.Put(ctx, queue.Message{Value: make([]byte, 200)}); err != nil {
			return err
		}

		item, err := consumer.Claim(ctx)
		if err != nil {
			return err
		}
		return item.Ack(ctx)
	}
}

func cycleLock(session *sdk.Session) ageingStep {
	return func(ctx context.Context, _ int64) error {
		held, err := lock.NewMutex(session, "nightly").Lock(ctx)
		if err != nil {
			return err
		}
		return held.Unlock(ctx)
	}
}

func (c *smallCluster) cycleInstances(session *sdk.Session) ageingStep {
	reg := registry.New(registry.Config{Store: c.client})
	return func(ctx context.Context, n int64) error {
		ref := registry.Ref{NS: "default", Svc: "batch", ID: fmt.Sprint("job-", n)}
		instance := registry.Instance{
			NS: ref.NS, Svc: ref.Svc, ID: ref.ID,
			Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.100", Port: 8080}},
		}

		if err := reg.Register(ctx, session.Lease(), registry.Registration{Instance: instance}); err != nil {
			return err
		}
		return reg.Deregister(ctx, session.Lease(), ref)
	}
}
