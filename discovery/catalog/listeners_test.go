package catalog

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestThousandsOfInstancesAtOneAddressStayInOrderAndCheapToChange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var l Listeners
	want := map[registry.Ref]bool{}
	check := func() {
		t.Helper()
		got := slices.Collect(l.All())
		if len(got) != len(want) || !slices.IsSortedFunc(got, compareRefs) {
			t.Fatalf("%d, want %d in order", len(got), len(want))
		}
		for _, ref := range got {
			if !want[ref] {
				t.Fatalf("%s shouldn't be there", ref)
			}
		}
		for _, run := range l.runs {
			if len(run) > maxRun || len(run) == 0 {
				t.Fatalf("a run of %d", len(run))
			}
		}
		if most := 4*len(want)/maxRun + 2; len(l.runs) > most {
			t.Fatalf("%d runs for %d, want at most %d: each change copies their list", len(l.runs), len(want), most)
		}
	}
	for _, grows := range []int{9, 1, 5, 0} { // how many of every ten changes are additions
		for range 3000 {
			ref := registry.Ref{
				NS: "default", Svc: fmt.Sprintf("svc-%d", rng.IntN(3)), ID: fmt.Sprintf("i-%d", rng.IntN(4000)),
			}
			before, adds := l, rng.IntN(10) < grows
			var all []registry.Ref
			if rng.IntN(500) == 0 {
				all = slices.Collect(l.All())
			}
			changes := want[ref] != adds
			if adds {
				l, want[ref] = l.with(ref), true
			} else {
				l = l.without(ref)
				delete(want, ref)
			}
			if changes == l.Same(before) {
				t.Fatalf("Same says %t of %s", !changes, ref)
			}
			if all != nil && !slices.Equal(slices.Collect(before.All()), all) {
				t.Fatal("an earlier lookup result was modified")
			}
		}
		check()
	}
}
