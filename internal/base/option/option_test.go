package option_test

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/base/option"
)

type listOption option.Of[[]int, string]

func add(n int) listOption {
	return option.New[listOption](func(list *[]int) { *list = append(*list, n) })
}

func TestApplyKeepsTheOrderAndReturnsTheLastInternalSetting(t *testing.T) {
	a, b := option.Internal[listOption]("a"), option.Internal[listOption]("b")
	for want, opts := range map[string][]listOption{
		"":  {add(1), add(2)},
		"a": {a, add(1), add(2)},
		"b": {add(1), a, b, add(2)},
	} {
		var list []int
		if got := option.Apply(&list, opts); got != want || !slices.Equal(list, []int{1, 2}) {
			t.Errorf("got %q and %v; want %q and [1 2]", got, list, want)
		}
	}
}
