package semaphore_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestChangesBeforeFirstReadAreNoticed(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		// The function pausing starts to acquire one of two permits. It blocks the first RPC that
		// matches the argument call, until the test calls resume.
		pausing := func(t *testing.T, name, call string) (_ <-chan *semaphore.Permit, resume func()) {
			t.Helper()
			wired, wire := recipetest.Wired(t, func(ctx context.Context, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(cluster.Endpoints()[0], "http://"))
			})
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			t.Cleanup(cancel)
			reached := make(chan struct{})
			paused, resume := context.WithCancel(ctx)
			wire.At(call, recipetest.Before(func() { close(reached); <-paused.Done() }))
			permit := acquire(ctx, t, semaphore.New(recipetest.Session(t, wired), name, 2), 1)
			<-reached
			return permit, resume
		}
		t.Run("a new limit", func(t *testing.T) {
			take(t, semaphore.New(recipetest.Session(t, c), "raised", 2), 2)
			permit, resume := pausing(t, "raised", "^Txn get raised ")
			if _, err := c.Put(t.Context(), "raised", []byte("3")); err != nil {
				t.Fatal(err)
			}
			resume()
			release(t, <-permit)
		})
		t.Run("release while the next waiter is already waiting", func(t *testing.T) {
			both := take(t, semaphore.New(recipetest.Session(t, c), "freed", 2), 2)
			first, look := pausing(t, "freed", "^Txn get freed ")
			second, watch := pausing(t, "freed", "^Watch")
			watch()
			release(t, both)
			look()
			release(t, <-second)
			release(t, <-first)
		})
	})
}
