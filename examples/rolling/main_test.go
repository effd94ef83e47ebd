package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestAtMostTwoHostsRestartAndFailureKeepsPermit(t *testing.T) {
	c := mustertest.Start(t, 1).Client()
	stopped, stop := context.WithCancel(t.Context())
	broken := errors.New("broken")
	failing, failed := make(chan struct{}), make(chan error)
	go func() {
		failed <- inTurn(stopped, c, "web", 2, func(context.Context) error {
			close(failing)
			return broken
		})
	}()
	<-failing
	var now, done atomic.Int32
	var hosts sync.WaitGroup
	for range 4 {
		hosts.Go(func() {
			if err := inTurn(t.Context(), c, "web", 2, func(context.Context) error {
				if n := now.Add(1); n != 1 {
					t.Errorf("%d restart beside the one that failed", n)
				}
				now.Add(-1)
				done.Add(1)
				return nil
			}); err != nil {
				t.Error(err)
			}
		})
	}
	hosts.Wait()
	stop()
	if err := <-failed; !errors.Is(err, broken) || done.Load() != 4 {
		t.Errorf("%d hosts are done, the first says %v", done.Load(), err)
	}
}
