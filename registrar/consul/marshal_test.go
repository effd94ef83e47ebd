package consul

import (
	"encoding/json"
	"testing"
)

func TestMarshalEqualsPackageJSON(t *testing.T) {
	for _, v := range []any{
		nil,
		1,
		[]int(nil),
		[]int{},
		[]string{"<a>", "b"},
		[]byte("ab"),
		json.RawMessage(`[1, 2]`),
		[]any{nil, 1, []int{2, 3}},
		[]pair{{Key: "a", Value: []byte("v")}, {}},
		[]*pair{nil, {}},
	} {
		want, _ := json.Marshal(v)
		if got, err := marshal(v); err != nil || string(got) != string(want) {
			t.Errorf("got %s and %v, want %s", got, err, want)
		}
	}
}
