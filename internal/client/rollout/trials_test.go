package rollout

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

func TestAWithdrawalCountsReadersThatGaveNoVerdict(t *testing.T) {
	for name, c := range map[string]struct {
		refusal          string
		gone, used, left int
	}{
		"refused":          {"no", 0, 0, 0},
		"refused and left": {"no", 1, 0, 0},
		"hung":             {"", 0, 1, 0},
		"crashed":          {"", 1, 1, 1},
	} {
		s := Status{
			Revision: 6, Stored: configrecord.Value{Revision: 1},
			Offer:   &configrecord.Offer{ID: 4, Step: 6, Base: 1, Admit: 2, Ask: 2, Admitted: 1},
			Readers: []Reader{{Rank: 2, Using: 1, Step: 4, Refusal: c.refusal}, {Rank: 3}},
		}
		var p planner
		p.next(s, time.Time{})
		s.Offer, s.Readers = nil, s.Readers[c.gone:]
		p.next(s, time.Time{})
		if r := p.result; r.Used != c.used || len(r.Left) != c.left || r.Offered != 1 {
			t.Errorf("%s: got %+v, want %+v", name, r, c)
		}
	}
}
