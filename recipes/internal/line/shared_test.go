package line_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/membertest"
	"github.com/musterhq/muster/recipes/internal/line"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

func TestWhoLeavesWhileItsSharedKeyIsCreatedTakesItAlong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		cfg := line.Config{Session: recipetest.Session(t, c), Prefix: "l/", Shared: true}
		for stood := range int64(2) { // the second time the key is another call's, and stays
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			wire.At("put l/", recipetest.After(recipetest.Pass, func() {
				cancel()
				synctest.Wait()
			}))
			if _, err := line.Enter(ctx, cfg); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v; want context.Canceled", err)
			}
			if r, err := c.Get(t.Context(), "l/", sdk.WithPrefix()); err != nil || r.Count != stood {
				t.Fatalf("%d keys stand, %v; want %d", r.Count, err, stood)
			}
			if _, err := line.Enter(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
		}
	})
}
