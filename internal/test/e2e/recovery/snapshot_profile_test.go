package recovery

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestSnapshotSaveChoosesOneOfAProfilesMembers(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 2)
	harness.Eventually(t, "the admin profile to list both members", func() bool {
		return len(harness.Must[*profile.Profile](t)(profile.Open(c.Profile("default"))).Endpoints()) == 2
	})
	file := filepath.Join(t.TempDir(), "backup.db")
	both := c.Members[0].URL(c.Members[0].Client) + "," + c.Members[1].URL(c.Members[1].Client)
	r := c.TryCtl(t, "--endpoints", both, "snapshot", "save", file)
	if !strings.Contains(r.Stderr, "one selected node") {
		t.Errorf("with two explicit endpoints: %+v", r)
	}

	c.Ctl(t, "snapshot", "save", file)

	// Stop the member that the profile lists first.
	first := harness.Must[*profile.Profile](t)(profile.Open(c.Profile("default"))).Endpoints()[0]
	for _, m := range c.Members {
		if m.URL(m.Client) == first {
			m.Kill()
		}
	}
	harness.WantText(t, c.TryCtl(t, "snapshot", "save", file).Stderr, "no snapshot was saved", "--without-quorum")
	c.Ctl(t, "snapshot", "save", "--without-quorum", file)
	c.Ctl(t, "snapshot", "status", file)
}
