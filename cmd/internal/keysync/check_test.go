package keysync

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

func TestChangesThatNeedACompactionAreRefusedIfItWouldNotHelp(t *testing.T) {
	const used, quota = 96, 128
	for name, c := range map[string]struct {
		live        *int64
		need        int64
		fromHistory bool
		remedy      string // or "" if the changes are accepted
	}{
		"history is kept":               {nil, 40, true, "muster ctl compaction"},
		"both copies fit":               {new(int64(8)), 60, true, ""},
		"only one copy fits":            {new(int64(8)), 61, true, "export --at"},
		"an import needs one copy":      {new(int64(0)), 112, false, ""},
		"an import may leave the alarm": {new(int64(8)), 105, false, "--quota-backend-bytes"},
	} {
		k := &checker{plan: &Plan{fromHistory: c.fromHistory}, quotas: &musterpb.PrefixQuotas{LiveBytes: c.live}}
		err := k.checkSpaceAfterCompaction(c.need, used, quota)
		if (err == nil) != (c.remedy == "") || !strings.Contains(fmt.Sprint(err), c.remedy) {
			t.Errorf("%s: got %v, want the remedy %q", name, err, c.remedy)
		}
	}
}
