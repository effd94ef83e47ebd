package election_test

import (
	"context"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func observeKeepsNoValue(t *testing.T, _ *mustertest.Cluster, c *sdk.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	values := make(chan weak.Pointer[byte], 2)
	// the observer gets the first value from a read, and the second from its watch
	for i := range 2 {
		if _, err := c.Put(ctx, "idle/1", make([]byte, 1000+i)); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			go func() {
				defer close(values)
				for ev, err := range election.NewObserver(c, "idle").Observe(ctx) {
					if err == nil && ev.Leader != nil {
						values <- weak.Make(&ev.Leader.Value[0])
					}
				}
			}()
		}
		for value := <-values; value.Value() != nil && ctx.Err() == nil; {
			runtime.GC()
		}
		if ctx.Err() != nil {
			t.Fatalf("value %d is still referenced", i)
		}
	}
}
