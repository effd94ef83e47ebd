package binding

import (
	"context"
	"strings"
	"testing"
)

func TestStoredDataDecidesTheFirstCluster(t *testing.T) {
	for layout, want := range map[string]rune{"no": 'o', "nno": 'o', "-n": '-', "nx": '-', "-nn": 'n', "n": 'n', "nr-": 'r', "rnn": 'n', "nro": 'o'} {
		n := &network{layout: layout}
		recognize := func(ctx context.Context, endpoint string) Evidence {
			return map[Identity]Evidence{clusters['o']: Match, clusters['r']: Plausible}[n.Probe(ctx, endpoint).Identity]
		}
		n.b = New(Config{Policy: Strict, Origin: func() Origin { return Origin{Recognize: recognize} }})
		err := n.call(t, string(rune('a'+strings.IndexRune(layout, 'n'))))
		if got := n.b.Current().Identity; got != clusters[want] || (err == nil) != (want == 'n') {
			t.Errorf("%s: bound to %v with error %v, want %v", layout, got, err, clusters[want])
		}
	}
}

func TestAcceptEndsAProvisionalChoice(t *testing.T) {
	n := &network{b: New(Config{Policy: Strict}), layout: "o--"}
	n.callAll(t)
	if !n.b.Status(n).Provisional {
		t.Error("a choice by one of three endpoints is not provisional")
	}
	if _, _, err := n.b.Accept(t.Context(), n, "a"); err != nil {
		t.Fatal(err)
	}
	n.set("onn")
	n.callAll(t)
	if s := n.b.Status(n); s.Provisional || s.Bound != clusters['o'] {
		t.Errorf("after the choice was accepted: %+v", s)
	}
}
