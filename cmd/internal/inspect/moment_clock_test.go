package inspect

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/internal/base/moment"
)

func TestAWrongClockGivesTheRightRevisionOrTheChoices(t *testing.T) {
	start := time.Date(2026, 3, 1, 10, 0, 0, 0, time.UTC)
	for _, offset := range []time.Duration{8 * time.Hour, -8 * time.Hour, 30000 * time.Hour} {
		var j journal.Journal
		j.Begin(1, start.UnixNano())
		written := func(rev int64) time.Time { return start.Add(time.Duration(rev) * 3 * time.Second) }
		for rev := int64(2); rev <= 20; rev++ {
			stamp := written(rev)
			if rev == 9 || rev == 10 {
				stamp = stamp.Add(offset)
			}
			j.Note(rev, stamp.UnixNano(), journal.Put, 1, 1, nil)
		}
		for rev := int64(2); rev <= 20; rev++ {
			q := moment.Query{At: written(rev).Add(time.Second), Now: written(21)}
			p, err := allowForWrongClocks(j.Locate(q.At, q.Now), q.At, []reply{{}, {Range: j.Bracket(q)}})
			if uncertain := rev >= 8 && rev <= 10; uncertain != (err != nil) || !uncertain && p.Rev != rev {
				t.Errorf("offset %v, revision %d: got %+v, %v", offset, rev, p, err)
			} else if rev == 9 && !strings.Contains(err.Error(), "revision 8, revision 10 or") {
				t.Errorf("offset %v: got %v", offset, err)
			}
		}
	}
}
