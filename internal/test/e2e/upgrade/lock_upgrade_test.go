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
	for _, key := range []string{holdAcross(upgraded, old), holdAcross(old, upgraded)} {
		if !strings.HasPrefix(key, "jobs//") {
			t.Errorf("the holder's key is %s, want one under jobs//, where etcdctl waits", key)
		}
	}
}
