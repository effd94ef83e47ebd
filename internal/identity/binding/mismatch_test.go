package binding_test

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
)

func TestMismatchExplainsAnEqualClusterID(t *testing.T) {
	bound := binding.Identity{Cluster: 0xabc, History: historyid.ID{Lineage: 1, History: 1}}
	for _, history := range []historyid.ID{{}, {Lineage: 2, History: 2}} {
		m := &binding.Mismatch{Bound: bound, Seen: binding.Identity{Cluster: 0xabc, History: history}}
		if got := m.Error(); strings.Count(got, "abc") != 1 || !strings.Contains(got, "bootstrapped again") {
			t.Errorf("got %q; want the ID once, and the likely cause", got)
		}
	}
}
