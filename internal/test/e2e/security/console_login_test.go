package e2e

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
)

// These routes create a login URL's code, and trade it for a token.
const (
	codesPath = "/v1/console/codes"
	loginPath = "/v1/console/login"
)

// A consoleAnswer has the fields of the responses of the login routes and of whoami.
type consoleAnswer struct {
	status             int
	Token, User, Error string
	ReadOnly           bool `json:"read_only"`
	Code               any  // a login URL's code, or an error's
}

// askConsole sends a request as the console does. It uses POST if there is a body.
func askConsole(t *testing.T, security *tls.Config, url, token, body string) (a consoleAnswer) {
	t.Helper()
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	q := must[*http.Request](t)(http.NewRequestWithContext(within(t, waitTimeout), method, url, strings.NewReader(body)))
	q.Header.Set("Authorization", token)
	r, err := (&http.Transport{TLSClientConfig: security, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if err := json.NewDecoder(r.Body).Decode(&a); err != nil {
		t.Fatalf("%s: %s, %v", url, r.Status, err)
	}
	a.status = r.StatusCode
	return a
}

// openLoginURL spends the code in the output of `ctl console`. It returns a function that calls
// whoami with the resulting token.
func openLoginURL(t *testing.T, security *tls.Config, output string) (whoami func() consoleAnswer) {
	t.Helper()
	base, code, _ := strings.Cut(strings.TrimSpace(output), "/console/#login=")
	login := askConsole(t, security, base+loginPath, "", fmt.Sprintf(`{"code": %q}`, code))
	if login.Token == "" {
		t.Fatalf("%s: got %+v", output, login)
	}
	return func() consoleAnswer { return askConsole(t, security, base+"/v1/inspect/whoami", login.Token, "") }
}

func TestConsoleLoginIsOnlyForClientsAndNeedsNoQuorum(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 2)
	first := c.Members[0].URL(c.Members[0].Client)
	browser := &tls.Config{RootCAs: profileTLS(t, c.Profile("default")).RootCAs}
	c.Ctl(t, "role", "add", "none")
	for _, kind := range []string{"agent", "link"} {
		token := must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--for="+kind, "--role=none")))
		dir := filepath.Join(t.TempDir(), kind)
		must[*profile.Profile](t)(profile.Enroll(within(t, waitTimeout), dir, token, "a", nil))
		a := askConsole(t, profileTLS(t, dir), first+codesPath, "", "{}")
		if a.status != http.StatusForbidden || !strings.Contains(a.Error, kind+":a") {
			t.Errorf("%s: got %+v", kind, a)
		}
	}

	whoami := openLoginURL(t, browser, c.Ctl(t, "console"))
	if me := whoami(); me.User != "client:admin" || me.ReadOnly {
		t.Errorf("with a quorum: got %+v", me)
	}
	c.Members[1].Kill()
	eventually(t, "the quorum is lost", func() bool {
		return strings.Contains(c.TryCtl(t, "endpoint", "status", "--endpoints="+first).stdout, "no leader")
	})
	if me := openLoginURL(t, browser, c.Ctl(t, "console"))(); me.User != "client:admin" || !me.ReadOnly {
		t.Errorf("without a quorum: got %+v", me)
	}
}

func TestConsoleLoginOfAUserWithACertificate(t *testing.T) {
	t.Parallel()
	d := issue(t, "m1")
	d.Run(t, "issue", "client", "root")
	c := newCluster(t, 1, "--unsafe-no-fsync")
	c.Secure(d)
	m := c.Members[0]
	m.Start(t)
	ctl := func(user, args string) result {
		return runProgram(t, nil, "", muster, slices.Concat([]string{"ctl", "--endpoints", m.URL(m.Client)}, d.User(user).ClientFlags(""), strings.Fields(args))...)
	}
	asRoot := func(commands ...string) {
		for _, args := range commands {
			if r := ctl("root", args); r.code != 0 {
				t.Fatalf("%s: %s", args, r.stderr)
			}
		}
	}
	if r := ctl("anne", "console"); r.stdout != m.URL(m.Client)+"/console/\n" || !strings.Contains(r.stderr, "Authentication is disabled") {
		t.Errorf("without authentication: got %q and %q", r.stdout, r.stderr)
	}
	asRoot("user add root --no-password", "user grant-role root root", "auth enable")
	if r := ctl("anne", "console"); r.code != 1 || r.stdout != "" || !strings.Contains(r.stderr, "cannot log in") {
		t.Errorf("without a user: got %d, %q and %q", r.code, r.stdout, r.stderr)
	}

	asRoot("user add anne --no-password")
	r := ctl("anne", "console")
	if !strings.Contains(r.stderr, "the browser needs one too") || !strings.Contains(r.stderr, d.Path("ca.crt")) {
		t.Errorf("the notes are %q", r.stderr)
	}
	whoami := openLoginURL(t, d.User("root").Config(t), r.stdout)
	if me := whoami(); me.User != "anne" {
		t.Errorf("got %+v", me)
	}
	asRoot("user delete anne", "user add anne --no-password")
	if me := whoami(); me.status != http.StatusUnauthorized {
		t.Errorf("the login passed to a new user of the same name: %+v", me)
	}
}

func TestConsoleLoginEndsWithTheCertificateThatObtainedIt(t *testing.T) {
	t.Parallel()
	d := issue(t, "m1", "m2")
	d.Run(t, "issue", "client", "root")
	d.Run(t, "issue", "client", "leaver")
	d.Run(t, "revoke", "leaver") // creates the list
	c := newCluster(t, 2, "--unsafe-no-fsync", "--client-crl-file="+d.Path("revoked.crl"))
	c.Secure(d)
	c.StartAll(t)
	first, second := c.Members[0].URL(c.Members[0].Client), c.Members[1].URL(c.Members[1].Client)
	ctl := func(user, args string) string {
		all := slices.Concat([]string{"ctl", "--endpoints", first}, d.User(user).ClientFlags(""), strings.Fields(args))
		r := runProgram(t, nil, "", muster, all...)
		if r.code != 0 {
			t.Fatalf("%s: %s", args, r.stderr)
		}
		return r.stdout
	}
	for _, args := range []string{
		"user add root --no-password", "user grant-role root root", "user add anne:long-secret", "auth enable",
	} {
		ctl("root", args)
	}

	// The browser reaches the other member, with another certificate.
	logIn := func(args string) func() consoleAnswer {
		return openLoginURL(t, d.User("root").Config(t), strings.Replace(ctl("anne", args), first, second, 1))
	}
	byCertificate, byPassword := logIn("console"), logIn("console --user=anne:long-secret")
	if me := byCertificate(); me.User != "anne" {
		t.Errorf("before the revocation: got %+v", me)
	}
	d.Run(t, "revoke", "anne")
	if me := byCertificate(); me.status != http.StatusUnauthorized {
		t.Errorf("the login outlives its certificate: %+v", me)
	}
	if me := byPassword(); me.User != "anne" {
		t.Errorf("the login by password: got %+v", me)
	}
}
