package barrier_test

import (
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/internal/recipetest"
)

func TestARaiseWithALostResponseDoesNotUndoALaterLower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		other := m.Client(t)
		c, wire := recipetest.Wired(t, m.Dial)
		wire.At("put b", recipetest.After(recipetest.LoseResponse, func() {
			if err := barrier.New(other, "b").Lower(t.Context()); err != nil {
				t.Error(err)
			}
		}))
		if err := barrier.New(c, "b").Raise(t.Context()); err != nil {
			t.Fatal(err)
		}
		r, err := other.Get(t.Context(), "b")
		if kv, _ := r.First(); err != nil || string(kv.Value) != "lowered" {
			t.Errorf("the barrier is %q, %v; want lowered", kv.Value, err)
		}
	})
}
