package backup

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

func TestTheArchiveOfAnotherClusterIsRefused(t *testing.T) {
	for name, outage := range map[string]time.Duration{"at once": 0, "after an outage": 3 * startupPeriod} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.start().stop()
				other := &cable{member: membertest.Open(f.T)}
				other.frozen.Store(outage > 0)
				puts, revision := f.store.puts.Load(), other.member.View().KV.Rev()
				p := f.launch(through(other))
				time.Sleep(outage)
				other.frozen.Store(false)

				select {
				case <-p.done:
				case <-time.After(2 * time.Minute):
					f.Fatal("the runner has not stopped")
				}
				if !errors.Is(p.err, ErrForeignArchive) {
					f.Errorf("the runner ended with %v", p.err)
				}
				if f.store.puts.Load() != puts || other.member.View().KV.Rev() != revision {
					f.Error("the runner has written to the archive or the cluster")
				}
			})
		})
	}
}

func TestANewRunnerContinuesTheArchiveOfARestoredCluster(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start().stop()
		f.member.Replace(f.T, f.member.View(), restore.Options{})
		f.client = f.member.Client(f.T)
		f.put("restored")
		f.launch()
		f.within(time.Minute, "there is a new base", func() bool { return len(f.catalog().Intervals()) == 2 })
		f.restores(moment.Moment{}, "", "restored")
	})
}
