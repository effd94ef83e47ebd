package agent

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk/cache"
)

func TestStatusOfStoredRecordsByAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		loaded := records.NewFollower()
		feed, err := loaded.Follow(t.Context(), cache.Config{Client: membertest.Open(t).Client(t)})
		if err != nil {
			t.Fatal(err)
		}
		defer feed.Close()
		<-loaded.Known()
		for _, c := range []struct {
			follower       *records.Follower
			feed, registry time.Duration
			want           string
		}{
			{loaded, 0, 0, ""},
			{loaded, time.Millisecond, 0, "cannot read the stored DNS records"},
			{loaded, time.Hour, 0, "cannot read the stored DNS records, and the cached records are 1h0m0s old"},
			{loaded, 2 * time.Hour, 0, "more than --max-stale"},
			{loaded, time.Hour, time.Hour, ""},
			{records.NewFollower(), time.Second, 0, "have not been read yet"},
		} {
			s := storedRecords{c.follower, func() time.Duration { return c.feed }, func() time.Duration { return c.registry }, time.Hour}
			if got := strings.Join(s.status().Problems, "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" || s.age() != c.feed {
				t.Errorf("ages %v and %v: got %q and the age %v, want %q", c.feed, c.registry, got, s.age(), c.want)
			}
		}
	})
}

func TestStatusReportsADamagedRecordsCache(t *testing.T) {
	const settings = "dns-listen: 127.0.0.1:0\n"
	f := newFixture(t)
	f.start(settings)
	f.stop()
	f.write("data/dns-records.copy", "garbage")
	f.start(settings)
	f.awaitProblem("dns", "dns-records.copy.unusable")
	f.ok(os.Remove(f.path("data/dns-records.copy.unusable")))
	f.awaitNoProblem("dns")
}
