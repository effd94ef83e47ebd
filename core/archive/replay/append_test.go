package replay

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

func TestAppendsAreReplayedAndLogged(t *testing.T) {
	t.Parallel()
	h := replaytest.New(t)
	h.Base()
	add := func(revision, created int64, values ...[]byte) machine.Command {
		return command(machine.Append, &musterpb.AppendRequest{
			Prefix: []byte("s/"), Values: values, Nonce: 0xab, MaxCount: 2, MaxBytes: 100, Fence: len(values) == 0,
			Since: &musterpb.SequencePosition{Revision: revision, Created: created},
		})
	}
	v := []byte("v")
	h.Entry(add(1, 0, v, v), add(2, 2, v))
	h.Segment()
	h.Base()
	h.Entry(add(3, 2), add(3, 2, []byte("stale")), add(4, 2, make([]byte, 100)))
	h.Segment()

	for rev := int64(2); rev <= 5; rev++ {
		mustRestore(t, h, revision(rev), hashAt(h, rev))
	}

	var got strings.Builder
	_, err := Log(t.Context(), h.Vault, LogOptions{Change: func(c Change) error {
		fmt.Fprint(&got, c.Revision, " ", c.Action)
		for _, e := range c.Events {
			key := strings.Replace(string(e.KV.Key()), "000000000000000", "", 1)
			fmt.Fprint(&got, map[bool]string{false: " +", true: " -"}[e.Delete], key)
		}
		return got.WriteByte('\n')
	}})
	const want = `2 append +s/tail +s/log/1-000000ab +s/log/2-000000ab
3 append +s/tail -s/log/1-000000ab +s/log/3-000000ab
4 append +s/fence
5 append +s/tail -s/log/2-000000ab -s/log/3-000000ab +s/log/4-000000ab
`
	if err != nil || got.String() != want {
		t.Errorf("got %v and\n%swant\n%s", err, &got, want)
	}
}
