package backup

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

func TestTheRecordJudgesTheTimelineThatIsWritten(t *testing.T) {
	at := func(hour int64) time.Time { return time.Unix(hour*3600, 0).UTC() }
	old, current := archive.TimelineName(at(1), historyid.ID{}, 0), archive.TimelineName(at(5), historyid.ID{}, 0)
	result := func(timeline string, hour int64, ok bool) archive.Verification {
		return archive.Verification{Timeline: timeline, Time: at(hour), OK: ok}
	}
	for name, c := range map[string]struct {
		list             []archive.Verification
		verified, failed time.Time
	}{
		"not masked":    {[]archive.Verification{result(current, 6, false), result(old, 7, true)}, time.Time{}, at(6)},
		"not blamed":    {[]archive.Verification{result(current, 6, true), result(old, 7, false)}, at(6), time.Time{}},
		"inherited":     {[]archive.Verification{result(old, 2, true)}, at(2), time.Time{}},
		"not prolonged": {[]archive.Verification{result(old, 9, true)}, at(5), time.Time{}},
		"not inherited": {[]archive.Verification{result(old, 2, true), result(old, 3, false)}, time.Time{}, time.Time{}},
	} {
		var r backupstatus.Record
		judge(&r, current, c.list)
		if !r.Verified.Equal(c.verified) || !r.VerifyFailed.Equal(c.failed) {
			t.Errorf("%s: verified at %v, failed at %v", name, r.Verified, r.VerifyFailed)
		}
	}
}

func TestOnlyAMarkGivesASegmentItsHash(t *testing.T) {
	entries := []archive.Entry{{Index: 1, Type: 2, Data: []byte("change")}, {Index: 2}}
	for applied, want := range map[uint64]string{2: "hash", 3: ""} {
		var b buffer
		b.add(time.Now(), source.Batch{Entries: entries, Applied: applied, Check: []byte("hash")})
		if got := b.take().entries; len(got) != 1 || string(got[0].Check) != want {
			t.Errorf("with the applied index %d, the segment holds %+v", applied, got)
		}
	}
}
