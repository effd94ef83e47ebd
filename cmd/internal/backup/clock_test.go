package backup

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
)

func TestRetentionBelievesNoClockThatIsAhead(t *testing.T) {
	ahead := epoch.AddDate(3, 0, 0)
	for _, c := range []struct{ runner, cluster time.Time }{{ahead, epoch}, {epoch, ahead}} {
		b := newBuffer(archive.Segment{}, c.runner)
		b.add(c.runner, source.Batch{MaxTime: c.cluster.UnixNano()})
		if got := b.agreedTime(c.runner.Add(time.Hour)); !got.Equal(epoch.Add(time.Hour)) {
			t.Errorf("%+v: an hour later, the time is %v", c, got)
		}
	}
}

func TestABaseNamedInTheFutureIsReplacedAfterARestart(t *testing.T) {
	s := newSchedule(epoch, &Config{})
	f := facts{changed: 9, verifications: []archive.Verification{{BaseIndex: 5, Time: epoch.Add(-2 * day), OK: true}}}
	f.base.Position = archive.Position{Index: 5, Time: epoch.AddDate(3, 0, 0).UnixNano()}
	if !s.needsBase(epoch, f) {
		t.Error("no base is due")
	}
}
