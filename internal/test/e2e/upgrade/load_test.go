package upgrade

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// A load writes continuously and keeps a lease alive until it is stopped.
type load struct {
	lease    clientv3.LeaseID
	stop     context.CancelFunc
	stopPuts context.CancelFunc
	kept     chan error // receives the result of the keepalive loop
	done     sync.WaitGroup
	writers  [4]writer
}

// writer writes one key after another.
type writer struct {
	written atomic.Int64
	// longest is the longest gap between acknowledged writes. Do not read it until the writer has
	// exited.
	longest time.Duration
}

func startLoad(t *testing.T, c *harness.Cluster) *load {
	t.Helper()
	return startLoadThrough(t, harness.Connect(t, c.Endpoints()...))
}

func startLoadThrough(t *testing.T, cl *clientv3.Client) *load {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	putCtx, stopPuts := context.WithCancel(ctx)
	l := &load{stop: stop, stopPuts: stopPuts, kept: make(chan error, 1)}
	l.lease = harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(harness.Within(t, harness.WaitTimeout), 20)).ID
	harness.Put(t, cl, "held", "", clientv3.WithLease(l.lease))
	alive := harness.Must[<-chan *clientv3.LeaseKeepAliveResponse](t)(cl.KeepAlive(ctx, l.lease))
	go func() {
		for range alive {
		}
		if ctx.Err() == nil {
			l.kept <- errors.New("the lease was lost")
		}
		close(l.kept)
	}()
	for i := range l.writers {
		l.done.Go(func() { l.writers[i].run(putCtx, cl, i) })
	}
	return l
}

func loadKey(writer int, n int64) string { return fmt.Sprintf("load/%d/%08d", writer, n) }

func (w *writer) run(ctx context.Context, cl *clientv3.Client, i int) {
	last := time.Now()
	for ctx.Err() == nil {
		one, cancel := context.WithTimeout(ctx, time.Second)
		// retrying is safe: the put is idempotent
		if _, err := cl.Put(one, loadKey(i, w.written.Load()), "x"); err == nil {
			w.written.Add(1)
			w.longest, last = max(w.longest, time.Since(last)), time.Now()
		}
		cancel()
	}
}

// written returns the number of acknowledged writes.
func (l *load) written() (n int64) {
	for i := range l.writers {
		n += l.writers[i].written.Load()
	}
	return n
}

// longest returns the longest wait of any writer. Call it only after haltWriters.
func (l *load) longest() (d time.Duration) {
	for i := range l.writers {
		d = max(d, l.writers[i].longest)
	}
	return d
}

// awaitProgress waits until more writes have been acknowledged.
func (l *load) awaitProgress(t *testing.T) {
	t.Helper()
	before := l.written()
	harness.Eventually(t, "writes continue", func() bool { return l.written() > before+20 })
}

// finish stops the load and checks that every member has all acknowledged writes.
func (l *load) finish(t *testing.T, c *harness.Cluster) {
	t.Helper()
	l.haltWriters()
	c.CatchUp(t)
	for _, m := range c.Members {
		l.requireStored(t, m.Name, harness.Connect(t, m.Client))
	}
	c.RequireSameHistory(t)
	l.halt(t)
}

// haltWriters stops the writers. The lease stays alive, because requireStored looks for its key.
func (l *load) haltWriters() {
	l.stopPuts()
	l.done.Wait()
}

// halt stops the load and checks that its lease was never lost.
func (l *load) halt(t *testing.T) {
	t.Helper()
	l.stop()
	l.done.Wait()
	if err := <-l.kept; err != nil {
		t.Error(err)
	}
}

// requireStored checks that the member behind cl has all acknowledged writes.
func (l *load) requireStored(t *testing.T, name string, cl *clientv3.Client) {
	t.Helper()
	for i := range l.writers {
		written := l.writers[i].written.Load()
		n := harness.Get(t, cl, loadKey(i, 0), clientv3.WithRange(loadKey(i, written)), clientv3.WithCountOnly()).Count
		if n != written {
			t.Errorf("%s has %d keys of %d that were acknowledged", name, n, written)
		}
	}
	if len(harness.Get(t, cl, "held").Kvs) != 1 {
		t.Errorf("%s lacks the key of a lease that was kept alive", name)
	}
}
