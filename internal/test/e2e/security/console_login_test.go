package security

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// openLoginURL spends the code in the output of `ctl console`. It returns a function that calls
// whoami with the resulting token.
func openLoginURL(t *testing.T, security *tls.Config, output string) (whoami func() harness.ConsoleAnswer) {
	t.Helper()
	base, code, _ := strings.Cut(strings.TrimSpace(output), "/console/#login=")
	login := harness.AskConsole(t, security, base+harness.LoginPath, "", fmt.Sprintf(`{"code": %q}`, code))
	if login.Token == "" {
		t.Fatalf("%s: got %+v", output, login)
	}
	return func() harness.ConsoleAnswer {
		return harness.AskConsole(t, security, base+"/v1/inspect/whoami", login.Token, "")
	}
}

func TestConsoleLoginIsOnlyForClientsAndNeedsNoQuorum(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 2)
	first := c.Members[0].URL(c.Members[0].Client)
	browser := &tls.Config{RootCAs: harness.ProfileTLS(t, c.Profile("default")).RootCAs}
	c.Ctl(t, "role", "add", "none")
	for _, kind := range []string{"agent", "link"} {
		token := harness.Must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--for="+kind, "--role=none")))
		dir := filepath.Join(t.TempDir(), kind)
		harness.Must[*profile.Profile](t)(profile.Enroll(harness.Within(t, harness.WaitTimeout), dir, token, "a", nil))
		a := harness.AskConsole(t, harness.ProfileTLS(t, dir), first+harness.CodesPath, "", "{}")
		if a.Status != http.StatusForbidden || !strings.Contains(a.Error, kind+":a") {
			t.Errorf("%s: got %+v", kind, a)
		}
	}

	whoami := openLoginURL(t, browser, c.Ctl(t, "console"))
	if me := whoami(); me.User != "client:admin" || me.ReadOnly {
		t.Errorf("with a quorum: got %+v", me)
	}
	c.Members[1].Kill()
	harness.Eventually(t, "the quorum is lost", func() bool {
		return strings.Contains(c.TryCtl(t, "endpoint", "status", "--endpoints="+first).Stdout, "no leader")
	})
	if me := openLoginURL(t, browser, c.Ctl(t, "console"))(); me.User != "client:admin" || !me.ReadOnly {
		t.Errorf("without a quorum: got %+v", me)
	}
}

func TestConsoleLoginOfAUserWithACertificate(t *testing.T) {
	slot.Parallel(t)
	d := harness.IssueCertificates(t, "m1")
	d.Run(t, "issue", "client", "root")
	c := harness.NewCluster(t, 1, "--unsafe-no-fsync")
	c.Secure(d)
	m := c.Members[0]
	m.Start(t)
	ctl := func(user, args string) harness.Result {
		return harness.RunProgram(t, nil, "", harness.Muster,
			slices.Concat([]string{"ctl", "--endpoints", m.URL(m.Client)},
				d.User(user).ClientFlags(""), strings.Fields(args))...)
	}
	asRoot := func(commands ...string) {
		for _, args := range commands {
			if r := ctl("root", args); r.Code != 0 {
				t.Fatalf("%s: %s", args, r.Stderr)
			}
		}
	}
	if r := ctl("anne", "console"); r.Stdout != m.URL(m.Client)+"/console/\n" ||
		!strings.Contains(r.Stderr, "Authentication is disabled") {
		t.Errorf("without authentication: got %q and %q", r.Stdout, r.Stderr)
	}
	asRoot("user add root --no-password", "user grant-role root root", "auth enable")
	if r := ctl("anne", "console"); r.Code != 1 || r.Stdout != "" || !strings.Contains(r.Stderr, "cannot log in") {
		t.Errorf("without a user: got %d, %q and %q", r.Code, r.Stdout, r.Stderr)
	}

	asRoot("user add anne --no-password")
	r := ctl("anne", "console")
	if !strings.Contains(r.Stderr, "the browser needs one too") || !strings.Contains(r.Stderr, d.Path("ca.crt")) {
		t.Errorf("the notes are %q", r.Stderr)
	}
	whoami := openLoginURL(t, d.User("root").Config(t), r.Stdout)
	if me := whoami(); me.User != "anne" {
		t.Errorf("got %+v", me)
	}
	asRoot("user delete anne", "user add anne --no-password")
	if me := whoami(); me.Status != http.StatusUnauthorized {
		t.Errorf("the login passed to a new user of the same name: %+v", me)
	}
}

func TestConsoleLoginEndsWithTheCertificateThatObtainedIt(t *testing.T) {
	slot.Parallel(t)
	d := harness.IssueCertificates(t, "m1", "m2")
	d.Run(t, "issue", "client", "root")
	d.Run(t, "issue", "client", "leaver")
	d.Run(t, "revoke", "leaver") // creates the list
	c := harness.NewCluster(t, 2, "--unsafe-no-fsync", "--client-crl-file="+d.Path("revoked.crl"))
	c.Secure(d)
	c.StartAll(t)
	first, second := c.Members[0].URL(c.Members[0].Client), c.Members[1].URL(c.Members[1].Client)
	ctl := func(user, args string) string {
		all := slices.Concat([]string{"ctl", "--endpoints", first}, d.User(user).ClientFlags(""), strings.Fields(args))
		r := harness.RunProgram(t, nil, "", harness.Muster, all...)
		if r.Code != 0 {
			t.Fatalf("%s: %s", args, r.Stderr)
		}
		return r.Stdout
	}
	for _, args := range []string{
		"user add root --no-password", "user grant-role root root", "user add anne:long-secret", "auth enable",
	} {
		ctl("root", args)
	}

	// The browser reaches the other member, with another certificate.
	logIn := func(args string) func() harness.ConsoleAnswer {
		return openLoginURL(t, d.User("root").Config(t), strings.Replace(ctl("anne", args), first, second, 1))
	}
	byCertificate, byPassword := logIn("console"), logIn("console --user=anne:long-secret")
	if me := byCertificate(); me.User != "anne" {
		t.Errorf("before the revocation: got %+v", me)
	}
	d.Run(t, "revoke", "anne")
	if me := byCertificate(); me.Status != http.StatusUnauthorized {
		t.Errorf("the login outlives its certificate: %+v", me)
	}
	if me := byPassword(); me.User != "anne" {
		t.Errorf("the login by password: got %+v", me)
	}
}
