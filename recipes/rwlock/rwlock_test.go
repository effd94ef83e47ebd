package rwlock_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
	"go.uber.org/goleak"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/rwlock"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestRWLock(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		t.Run("a writer is exclusive and readers share the lock", func(t *testing.T) { exclusion(t, c) })
		t.Run("a waiting writer holds up later readers", func(t *testing.T) { order(t, c) })
		t.Run("a lost session is reported and releases the lock", func(t *testing.T) { lost(t, c) })
		t.Run("a lost response leaves no reader key behind", func(t *testing.T) { lostAnswers(t, cluster, c) })
		t.Run("etcd's RWMutex shares the queue", func(t *testing.T) { interop(t, cluster, c) })
	})
}

func exclusion(t *testing.T, c *sdk.Client) {
	var readers, writers, together atomic.Int32
	var greatest atomic.Int64 // the greatest token of any writer
	var wg sync.WaitGroup
	for range 3 {
		m := rwlock.New(recipetest.Session(t, c), "exclusion")
		for range 3 {
			wg.Go(func() {
				for i := range 6 {
					take, count, allowed := m.RLock, &readers, int32(9)
					if i%3 == 2 {
						take, count, allowed = m.Lock, &writers, 1
					}
					l, err := take(t.Context())
					if err != nil {
						t.Error(err)
						return
					}
					n := count.Add(1)
					if n > allowed || readers.Load() > 0 && writers.Load() > 0 {
						t.Errorf("%d readers and %d writers at once", readers.Load(), writers.Load())
					}
					if n > 1 {
						together.Add(1)
					}
					if rev := l.Token().Revision; rev < greatest.Load() {
						t.Errorf("token %d after a writer's %d", rev, greatest.Load())
					} else if allowed == 1 {
						greatest.Store(rev)
					}
					if r, err := c.Txn(t.Context(), sdk.Txn{If: l.Guard(), Then: []sdk.Op{sdk.OpPut("written", nil)}}); err != nil || !r.Succeeded {
						t.Errorf("a guarded write of the holder: %v, %v", r.Succeeded, err)
					}
					<-time.After(time.Duration(rand.IntN(3)) * time.Millisecond)
					count.Add(-1)
					if err := l.Unlock(t.Context()); err != nil {
						t.Error(err)
					}
				}
			})
		}
	}
	wg.Wait()
	if together.Load() == 0 {
		t.Error("readers never held the lock together")
	}
	recipetest.AwaitKeys(t, c, "exclusion", 0)
}

func order(t *testing.T, c *sdk.Client) {
	m := rwlock.New(recipetest.Session(t, c), "order/")
	first, err := m.RLock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var served []string
	var wg sync.WaitGroup
	for i, wait := range []struct {
		name string
		take func() (*rwlock.Lock, error)
	}{
		{"writer", func() (*rwlock.Lock, error) { return m.Lock(t.Context()) }},
		{"reader", func() (*rwlock.Lock, error) { return m.RLock(t.Context()) }},
	} {
		wg.Go(func() {
			l, err := wait.take()
			if err != nil {
				t.Error(err)
				return
			}
			served = append(served, wait.name)
			if err := l.Unlock(t.Context()); err != nil {
				t.Error(err)
			}
		})
		recipetest.AwaitKeys(t, c, "order", int64(i)+2)
	}
	if _, err := m.TryRLock(t.Context()); !errors.Is(err, rwlock.ErrLocked) {
		t.Errorf("TryRLock behind a waiting writer: %v; want ErrLocked", err)
	}
	if _, err := m.TryLock(t.Context()); !errors.Is(err, rwlock.ErrLocked) {
		t.Errorf("TryLock while a reader holds the lock: %v; want ErrLocked", err)
	}
	if err := first.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	if len(served) != 2 || served[0] != "writer" {
		t.Errorf("served %v; want the writer first", served)
	}
	if r, err := m.TryRLock(t.Context()); err != nil {
		t.Error(err)
	} else if _, err := m.TryRLock(t.Context()); err != nil {
		t.Errorf("a second reader: %v", err)
	} else if err := r.Verify(t.Context()); err != nil {
		t.Error(err)
	}
}

func lost(t *testing.T, c *sdk.Client) {
	s := recipetest.Session(t, c, sdk.WithTTL(2*time.Second))
	w, err := rwlock.New(s, "lost").Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	if _, err := rwlock.New(recipetest.Session(t, c), "lost").RLock(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-w.Context().Done()
	if err := w.Verify(t.Context()); !errors.Is(err, rwlock.ErrNotHeld) || !errors.Is(err, sdk.ErrSessionLost) {
		t.Errorf("verify: %v; want ErrNotHeld because of ErrSessionLost", err)
	}
}

// lostAnswers drops a response to each of the four locking methods, so that each must retry its
// request.
func lostAnswers(t *testing.T, cluster *mustertest.Cluster, c *sdk.Client) {
	faulty, lose := recipetest.Lossy(cluster)
	m := rwlock.New(recipetest.Session(t, faulty), "answers")
	for i, take := range []func(context.Context) (*rwlock.Lock, error){m.TryRLock, m.RLock, m.TryLock, m.Lock} {
		lose.Store(1)
		l, err := take(t.Context())
		if err != nil {
			t.Fatal(i, err)
		}
		if err := l.Verify(t.Context()); err != nil {
			t.Error(i, err)
		}
		if err := l.Unlock(t.Context()); err != nil {
			t.Error(i, err)
		}
		recipetest.AwaitKeys(t, c, "answers", 0)
	}
}

func interop(t *testing.T, cluster *mustertest.Cluster, c *sdk.Client) {
	ec, err := clientv3.New(clientv3.Config{Endpoints: cluster.Endpoints()})
	if err != nil {
		t.Fatal(err)
	}
	defer ec.Close()
	es, err := concurrency.NewSession(ec)
	if err != nil {
		t.Fatal(err)
	}
	defer es.Close()
	theirs, ours := recipe.NewRWMutex(es, "interop"), rwlock.New(recipetest.Session(t, c), "interop")
	if err := theirs.RLock(); err != nil {
		t.Fatal(err)
	}
	r, err := ours.TryRLock(t.Context())
	if err != nil {
		t.Fatalf("read lock while an etcd client holds a read lock: %v", err)
	}
	if err := r.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	locked := make(chan error)
	go func() {
		w, err := ours.Lock(t.Context())
		if err == nil {
			err = w.Unlock(t.Context())
		}
		locked <- err
	}()
	recipetest.AwaitKeys(t, c, "interop", 2)
	if err := theirs.RUnlock(); err != nil {
		t.Fatal(err)
	}
	if err := <-locked; err != nil {
		t.Fatal(err)
	}
	if err := theirs.Lock(); err != nil {
		t.Fatal(err)
	}
	if _, err := ours.TryRLock(t.Context()); !errors.Is(err, rwlock.ErrLocked) {
		t.Errorf("read lock while an etcd client holds the write lock: %v; want ErrLocked", err)
	}
	if err := theirs.Unlock(); err != nil {
		t.Fatal(err)
	}
}
