package members

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDoctorTellsOnlyRootAboutTheCAAndRevokedHosts(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 2)
	const advice = "The CA keys have not been exported"
	harness.Eventually(t, "a new cluster is well, with advice", func() bool {
		r := c.TryCtl(t, "doctor", "--services")
		return r.Code == 0 && strings.Contains(r.Stdout, "All is well") && strings.Contains(r.Stdout, advice)
	})

	out := c.TryCtl(t, "doctor", "-w=json").Stdout
	if !strings.Contains(out, `"certificates":[{"url":"https://`) || !strings.Contains(out, `"not_after":"2`) {
		t.Errorf("doctor does not list the members' certificates: %s", out)
	}

	token := harness.Must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--for=agent")))
	harness.Must[*profile.Profile](t)(profile.Enroll(harness.Within(t, harness.WaitTimeout),
		filepath.Join(t.TempDir(), "identity"), token, "h1", nil))
	c.Ctl(t, "put", hostrecord.HostKey("h1"), string(hostrecord.Encode(hostrecord.Host{Lost: time.Now()})))
	c.Ctl(t, "identity", "revoke", "agent:h1")
	if said := c.Ctl(t, "explain", "node", "h1"); !strings.Contains(said, "The identity of h1 was revoked") {
		t.Errorf("explain node: %s", said)
	}
	if list, show := c.Ctl(t, "node", "list"), c.Ctl(t, "node", "show", "h1"); !strings.Contains(list, "h1, 0, 0, revoked") || !strings.Contains(show, "State:         revoked") {
		t.Errorf("node list and node show do not say revoked:\n%s%s", list, show)
	}
	c.Ctl(t, "role", "add", "reader")
	c.Ctl(t, "role", "grant-permission", "reader", "read", "", "--prefix")
	c.Ctl(t, "user", "add", "ann:pw")
	c.Ctl(t, "user", "grant-role", "ann", "reader")
	m1 := regexp.MustCompile(`(\w+), started, m1,`).FindStringSubmatch(c.Ctl(t, "member", "list"))[1]
	// The leader refuses until the members have been connected for five seconds.
	harness.Eventually(t, "m1 is removed", func() bool { return c.TryCtl(t, "member", "remove", m1).Code == 0 })

	first := "--endpoints=" + c.Members[0].URL(c.Members[0].Client)
	secrets := []string{advice, "Removed members may still have the CA keys: m1.", "The host h1 was revoked."}
	root, ann := c.TryCtl(t, "doctor", first), c.TryCtl(t, "doctor", first, "--user=ann:pw")
	for _, text := range secrets {
		if !strings.Contains(root.Stdout, text) || strings.Contains(ann.Stdout, text) ||
			!strings.Contains(ann.Stdout, "The host h1 is lost.") {
			t.Errorf("only root must see %q, but root got\n%s%s\nand ann got\n%s%s",
				text, root.Stdout, root.Stderr, ann.Stdout, ann.Stderr)
		}
	}

	c.TryCtl(t, "auth", "disable", first).Says(t, 0,
		"Warning: without authentication, enrolled hosts are not confined", "The agents close their sockets")
	harness.Eventually(t, "doctor reports that authentication is disabled", func() bool {
		return strings.Contains(c.TryCtl(t, "doctor", first).Stdout,
			"Authentication is disabled, so enrolled hosts are not confined.")
	})
}
