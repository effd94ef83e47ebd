package security

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnAdministratorsTokensEndWithTheirAccess(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "enroll", "--profile=anne", "--enroll-file", c.TokenFile(t, "--for=client", "--name=anne", "--role=root"))
	for _, user := range []string{"bob", "carl"} {
		c.Ctl(t, "user", "add", user+":long-secret")
		c.Ctl(t, "user", "grant-role", user, "root")
	}
	as := func(user string) []string { return []string{"--user=" + user + ":long-secret"} }
	type token struct{ Token, ID string }
	for _, d := range []struct {
		creator, departure []string
		isOwn              bool
	}{
		{[]string{"--profile=anne"}, []string{"identity", "revoke", "client:anne"}, false},
		{as("bob"), []string{"user", "delete", "bob"}, false},
		{as("carl"), append(as("carl"), "user", "delete", "carl"), true},
	} {
		create := func(args ...string) token {
			return ctlJSON[token](t, c, slices.Concat(d.creator, []string{"token", "create"}, args)...)
		}
		root, fleet := create("--for=client", "--role=root"), create("--for=agent", "--services=web", "--uses=9")

		ended, remaining, _ := strings.Cut(c.TryCtl(t, d.departure...).Says(t, 0).Stderr, "remain in effect")
		if !d.isOwn && !strings.Contains(ended, root.ID) || !strings.Contains(remaining, fleet.ID) ||
			strings.Contains(ended, fleet.ID) || strings.Contains(remaining, root.ID) {
			t.Errorf("%v printed\n%s\n%s", d.departure, ended, remaining)
		}
		if list := c.Ctl(t, "token", "list"); strings.Contains(list, root.ID) || !strings.Contains(list, fleet.ID) {
			t.Errorf("after %v, the usable tokens are\n%s", d.departure, list)
		}
		file := filepath.Join(t.TempDir(), "token")
		replace(t, file, []byte(root.Token))
		c.TryCtl(t, "enroll", "--profile=again", "--name=again", "--enroll-file", file).Says(t, 1, "was revoked")
	}
}
