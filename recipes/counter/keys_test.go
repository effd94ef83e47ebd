package counter_test

import (
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/counter"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

func TestCountersOfOneSessionShareOneKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		s := recipetest.Session(t, c)
		for i := range int64(3) {
			if n, err := counter.New(s, "visits").Add(t.Context(), 1); err != nil || n != i+1 {
				t.Fatalf("got %d, %v; want %d", n, err, i+1)
			}
		}
		if r, err := c.Get(t.Context(), "visits/", sdk.WithPrefix()); err != nil || r.Count != 1 {
			t.Errorf("got %d keys, %v; want 1", r.Count, err)
		}
	})
}
