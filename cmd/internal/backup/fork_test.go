package backup

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

// hijack starts a copy of the cluster, whose runner adds the value "copy" to the first timeline.
func (f *fixture) hijack() (write func(value string)) {
	f.Helper()
	clone := f.member.Clone(f.T)
	write = func(value string) { must.Have(clone.Client(f.T).Put(f.Context(), "k", []byte(value)))(f) }
	write("copy")
	before, _ := f.catalog().Timelines[0].Tip()
	f.launch(through(&cable{member: clone}), func(cfg *Config) { cfg.Store = f.direct })
	f.within(5*time.Second, "the copy has continued the timeline", func() bool {
		tip, _ := f.catalog().Timelines[0].Tip()
		return tip.Revision > before.Revision
	})
	return write
}

func TestForkIsLeftWithoutAConflict(t *testing.T) {
	for name, want := range map[string]string{"idle": "started", "busy": "original"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.start()
				write, limit := f.hijack(), reviewInterval
				if name == "busy" {
					f.store.fail("list $", errOutage) // only the check before the upload can see the fork
					f.put(want)
					time.Sleep(DefaultInterval + time.Second)
					f.store.heal()
					limit = 5 * time.Second
				}
				f.within(limit, "there is a new base", func() bool { return len(f.catalog().Intervals()) == 2 })
				timelines := f.catalog().Timelines
				f.restores(moment.Moment{}, timelines[1].Name, want)

				f.put("original again")
				write("copy again")
				time.Sleep(2 * reviewInterval)
				f.wantTimelines(2)
				f.restores(moment.Moment{}, timelines[0].Name, "copy again")
				f.restores(moment.Moment{}, timelines[1].Name, "original again")
				if r := f.record(); !r.IsShared(time.Now()) || !strings.Contains(r.Sharing, timelines[0].Name) || r.HasLoss(time.Now()) {
					f.Errorf("record %+v", r)
				}
				must.Do(f, f.verify())
			})
		})
	}
}

func TestConflictIsRecordedAsAFailedVerification(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start()
		f.store.fail("list", errOutage)
		f.hijack()
		f.put("original")
		time.Sleep(DefaultInterval + time.Second)
		f.store.heal()
		f.within(time.Minute, "the conflict is recorded and reported", func() bool {
			c, r := f.catalog(), f.record()
			return !archive.LastResults(c.Verifications)[c.Timelines[0].Name].OK && r.IsShared(time.Now())
		})
		time.Sleep(2 * reviewInterval)
		if n := len(f.catalog().Timelines); n > 3 {
			f.Errorf("%d timelines", n)
		}
	})
}

func TestARestoredCopyIsReported(t *testing.T) {
	simulate(t, func(f *fixture) {
		first, drill := f.start(), membertest.Open(f.T)
		drill.Replace(f.T, f.member.View(), restore.Options{})
		f.launch(through(&cable{member: drill}))
		f.within(3*reviewInterval, "the record names the newer timeline", func() bool {
			return strings.Contains(f.record().Sharing, "newer timeline")
		})
		if first.logged("its own archive") != 1 {
			f.Error("the first runner should warn once")
		}
		f.wantTimelines(2)
	})
}
