package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestJobRunsOncePerInterval(t *testing.T) {
	c := mustertest.Start(t, 1).Client()
	var done atomic.Int32
	var failed atomic.Bool
	for i := range 3 {
		due := time.Date(2026, 1, 1, 12, i, 0, 0, time.UTC)
		var hosts sync.WaitGroup
		for range 4 {
			hosts.Go(func() {
				err := once(t.Context(), c, "report", due, func(context.Context) error {
					// the first host fails, so another one runs the job
					if failed.CompareAndSwap(false, true) {
						return errors.ErrUnsupported
					}
					done.Add(1)
					return nil
				})
				if err != nil && !errors.Is(err, errors.ErrUnsupported) {
					t.Error(err)
				}
			})
		}
		hosts.Wait()
		if n := int(done.Load()); n != i+1 {
			t.Errorf("done %d times in %d", n, i+1)
		}
	}
}
