package cluster

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestProductionHasAPast(t *testing.T) {
	if testing.Short() {
		t.Skip("starts real members")
	}
	slot.Parallel(t)
	WithProduction(t, func(p *Production) {
		laptop := p.Host("laptop")
		for _, c := range []struct{ past, code, want string }{
			{"three voters", "muster ctl member list", `^(.*started, m\d, .*false\n){3}$`},
			{"enrolled machines", "muster ctl identity list", `(?s)agent:h1.*agent:h2.*client:admin.*client:anne.*backup.b1.*member:m1.*member:m2.*member:m3`},
			{"a service", "muster ctl service list", `default, web, 1, 1`},
			{"a replaced member", "muster backup log --from /mnt/prod --identity /mnt/safe/backup.key", `member remove`},
			{"a rotation", "muster ctl pki status", `none in progress\nGeneration: 4\n(?s:.*)Exported: +\d`},
			{"a compaction", "muster ctl get greeting --rev 2 2>&1 || true", `has been compacted`},
			{"a quota", "muster ctl quota list", `/shop/.* 1 of 100 keys`},
			{"a busy queue", "muster ctl queue stats mail -w json | jq -c '[.ready, .delayed]'", `\[16,1\]`},
			{"a backup", "muster backup verify --from /mnt/prod --identity /mnt/safe/backup.key", `The archive is intact`},
			{"exported CA keys", "head -1 /mnt/safe/ca.age", `(?i)age.encrypt`},
		} {
			if got := laptop.Run(c.code); !regexp.MustCompile(c.want).MatchString(got) {
				t.Errorf("%s: %s printed\n%swant a match of %s", c.past, c.code, got, c.want)
			}
		}
		laptop.Await(`report=$(muster ctl doctor); echo "$report"; [[ $report == *"All is well"* ]]`)
		p.AwaitService()

		client, err := sdk.Open(t.Context(), p.Config())
		check(t, err)
		defer client.Close()
		// The write would be there already if copies shared their files.
		r, err := client.Get(t.Context(), "private")
		if _, found := r.First(); found || err != nil {
			t.Errorf("the copy is not private: %v, %v", r, err)
		}
		p.Ctl("put", "private", "yes")

		for _, m := range p.Members() {
			m.Stop()
			// Each login is saved under the name of its user.
			m.Run(`jq -e '[.logins[].user | @base64d] | contains(["bob", "client:anne"])' ` + DataDir + "/logins")
		}
	})
}

func TestUnusedFixturesArePruned(t *testing.T) {
	cache := t.TempDir()
	for name, age := range map[string]time.Duration{"old": 2 * maxFixtureAge, "new": maxFixtureAge / 2} {
		check(t, os.MkdirAll(filepath.Join(cache, name, "files"), 0o700))
		check(t, os.Chtimes(filepath.Join(cache, name), time.Time{}, time.Now().Add(-age)))
	}
	pruneFixtures(cache)
	if left, err := os.ReadDir(cache); err != nil || len(left) != 1 || left[0].Name() != "new" {
		t.Errorf("the cache holds %v (%v); want only the new entry", left, err)
	}
}
