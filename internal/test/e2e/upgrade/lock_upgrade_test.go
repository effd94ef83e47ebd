package upgrade

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnHTTPHolderOfANameWithASlashMovesBetweenReleases(t *testing.T) {
	slot.Parallel(t)
	c := harness.NewCluster(t, 2, "--unsafe-no-fsync")
	upgraded, old := c.Members[0], c.Members[1]
	old.Program = prereq.LastReleaseBinary(t)
	c.StartAll(t)

	holdAcross := func(first, second *harness.Member) (key string) {
		const path = "/v1/locks/jobs%2F"
		var hold struct{ Lease, Key string }
		granted := harness.MustRequest(t, "", http.MethodPost, first.Client+path+"?wait=0", "")
		if err := json.Unmarshal([]byte(granted), &hold); err != nil {
			t.Fatal(err)
		}
		harness.MustRequest(t, "", http.MethodPost, second.Client+path+"/renew?lease="+hold.Lease, "")
		harness.MustRequest(t, "", http.MethodDelete, second.Client+path+"?lease="+hold.Lease, "")
		return hold.Key
	}
	holdAcross(upgraded, old)
	holdAcross(old, upgraded)

	old.Program = harness.Muster
	restartWith(t, old)
	harness.Put(t, harness.Connect(t, upgraded.Client), "quorum", "is back")
	if key := holdAcross(upgraded, old); !strings.HasPrefix(key, "jobs//") {
		t.Errorf("after the upgrade, the holder's key is %s, want one under jobs//, where etcdctl waits", key)
	}
}
