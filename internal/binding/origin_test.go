package binding

import (
	"context"
	"strings"
	"testing"
)

func TestStoredDataDecidesTheFirstCluster(t *testing.T) {
	for layout, want := range map[string]rune{"no": 'o', "nno": 'o', "-n": '-', "nx": '-', "-nn": 'n', "n": 'n'} {
		n := &network{layout: layout}
		recognize := func(ctx context.Context, endpoint string) bool {
			return n.Probe(ctx, endpoint).Identity == clusters['o']
		}
		n.b = New(Config{Policy: Strict, Origin: func() Origin { return Origin{Recognize: recognize} }})
		err := n.call(t, string(rune('a'+strings.IndexRune(layout, 'n'))))
		if got := n.b.Current().Identity; got != clusters[want] || (err == nil) != (want == 'n') {
			t.Errorf("%s: bound to %v with error %v, want %v", layout, got, err, clusters[want])
		}
	}
}
