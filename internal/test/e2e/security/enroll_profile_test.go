package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/sdk"
)

// A laptop runs `muster ctl` with a home directory of its own.
type laptop struct {
	home string
	env  []string
}

func newLaptop(t *testing.T) laptop { return laptop{home: t.TempDir()} }

func (l laptop) with(env ...string) laptop { return laptop{l.home, slices.Concat(l.env, env)} }

func (l laptop) profile(name string) string {
	return filepath.Join(l.home, ".config", "muster", "profiles", name)
}

// expect runs ctl, and checks its exit code and that its output contains want.
func (l laptop) expect(t *testing.T, code int, want string, args ...string) string {
	t.Helper()
	r := runProgram(t, slices.Concat(homeEnv(l.home), l.env), "", muster, append([]string{"ctl"}, args...)...)
	out := r.stdout + r.stderr
	if r.code != code || !strings.Contains(out, want) {
		t.Errorf("%v ctl %v: got exit code %d, want %d and %q:\n%s", l.env, args, r.code, code, want, out)
	}
	return out
}

func (l laptop) withToken(token string) laptop { return l.with("MUSTER_ENROLL_TOKEN=" + token) }

func TestBadTokensAreExplainedAndLeaveNothing(t *testing.T) {
	t.Parallel()
	c, plain := startManaged(t, 1), startCluster(t, 1)
	create := func(args ...string) string {
		return c.Token(t, append([]string{"--for=client", "--role=root"}, args...)...)
	}
	expired, spent, revoked, good := create("--ttl=1s"), create(), create(), create()
	changed := func(change func(*enroll.Token)) string {
		token := must[enroll.Token](t)(enroll.ParseToken(good))
		change(&token)
		return token.Encode()
	}
	newLaptop(t).withToken(spent).expect(t, 0, "Enrolled as client:first", "enroll", "--name=first")
	c.Ctl(t, "token", "revoke", revoked)
	eventually(t, "the token expires", func() bool { return strings.Contains(c.Ctl(t, "token", "list", "--all"), "expired") })

	l := newLaptop(t)
	for _, bad := range []struct {
		token string
		code  int
		want  string
	}{
		{spent, 1, "used"},
		{expired, 1, "expired"},
		{revoked, 1, "revoked"},
		{good[:len(good)-9], 3, "truncated"},
		{changed(func(k *enroll.Token) { k.Pin = enroll.Sum(nil) }), 1, "belongs to another cluster"},
		{changed(func(k *enroll.Token) { k.Addresses = []string{plain.Members[0].Client} }), 1, "does not use TLS"},
		{c.Token(t, "--for=agent"), 3, "muster agent --enroll-file"},
		{"", 128, "no token"},
	} {
		out := l.withToken(bad.token).expect(t, bad.code, bad.want, "enroll")
		t.Log(out)
		if left, _ := os.ReadDir(l.home); len(left) > 0 || bad.token != "" && strings.Contains(out, bad.token[60:100]) {
			t.Errorf("%s: %v is left, or the secret was printed:\n%s", bad.want, left, out)
		}
	}

	l.withToken(good).expect(t, 0, filepath.Join(l.profile("default"), "client.key"), "enroll", "--name=ann")
	l.withToken(good).expect(t, 0, "Already enrolled as client:ann", "enroll")
	l.withToken(create()).expect(t, 1, "already holds the identity client:ann", "enroll", "--name=bob")
	l.withToken(changed(func(k *enroll.Token) { k.Pin, k.ID = enroll.Sum(nil), "0123456789ab" })).expect(t, 1, "belongs to another cluster", "enroll")
	l.expect(t, 0, "OK", "put", "k", "v")

	c.Ctl(t, "identity", "revoke", "client:ann")
	t.Log(l.expect(t, 1, "revoked", "get", "k"))
	l.expect(t, 1, "revoked", "profile", "renew")
	l.withToken(good).expect(t, 1, "revoked", "enroll")
	l.withToken(create("--name=ann")).expect(t, 0, "Enrolled as client:ann", "enroll")
	l.expect(t, 0, "k\nv\n", "get", "k")
}

func TestFlagsAndVariablesTakePrecedenceOverAProfile(t *testing.T) {
	t.Parallel()
	c, plain := startManaged(t, 1), startCluster(t, 1)
	admin, ours, theirs := laptop{home: c.Home}, c.Members[0].Client, plain.Members[0].Client
	c.Ctl(t, "put", "k", "managed")
	c.Ctl(t, "user", "add", "bob:secret")
	c.Ctl(t, "role", "add", "nothing")
	admin.expect(t, 0, "OK", "--endpoints="+theirs, "put", "k", "plain")
	admin.withToken(c.Token(t, "--for=client", "--role=nothing")).expect(t, 0, "--profile app", "enroll", "--profile=app")
	file := func(name string) string { return filepath.Join(c.Profile("app"), name) }
	files := []string{"--cacert=" + file("ca.crt"), "--cert=" + file("client.crt"), "--key=" + file("client.key")}
	const denied = "permission denied"
	for _, row := range []struct {
		env  string
		args []string
		code int
		want string
	}{
		{"", []string{"--endpoints=" + ours}, 0, "managed"},
		{"", []string{"--endpoints=https://" + strings.Replace(ours, "127.0.0.1", "localhost", 1)}, 0, "managed"},
		{"ETCDCTL_ENDPOINTS=" + theirs, nil, 0, "plain"},
		{"MUSTER_ENDPOINTS=http://" + theirs, nil, 0, "plain"},
		{"MUSTERCTL_PROFILE=app", nil, 1, denied},
		{"MUSTERCTL_PROFILE=app", []string{"--profile=default"}, 0, "managed"},
		{"", []string{"--profile=app", "--endpoints=" + theirs}, 128, "not a TLS endpoint"},
		{"", []string{"--profile=missing"}, 128, "there is no profile"},
		{"", []string{"--profile="}, 128, "--profile is empty"},
		{"", []string{"--profile=none", "--endpoints=" + ours, "--command-timeout=200ms"}, 1, "deadline"},
		{"", append([]string{"--endpoints=" + ours}, files...), 1, denied},
		{"", append([]string{"--profile=default"}, files...), 1, denied},
		{"", []string{"--user=bob:secret"}, 1, denied},
		{"", []string{"--user=bob:wrong"}, 2, "authentication failed"},
		{"", []string{"--user="}, 128, "--user is empty"},
		{"", []string{"--auth-jwt-token=stale"}, 1, "invalid auth token"},
	} {
		admin.with(strings.Fields(row.env)...).expect(t, row.code, row.want, append(row.args, "get", "k")...)
	}
	newLaptop(t).with("MUSTERTEST_SYSTEM_PROFILE="+c.Profile("default")).expect(t, 0, "managed", "get", "k")

	admin.expect(t, 0, "is healthy", "endpoint", "health", "--cluster")
	admin.expect(t, 0, "", "top")
	admin.expect(t, 0, "saved", "snapshot", "save", filepath.Join(t.TempDir(), "db"))
	t.Log(admin.expect(t, 0, "active, client:admin", "profile", "list"))
	t.Log(admin.expect(t, 0, "Roles:     nothing", "--profile=app", "profile", "show"))
	admin.expect(t, 0, "\nExpires:   20", "--profile=app", "profile", "show")
	admin.expect(t, 0, "app\n", "--profile=app", "profile", "renew")
}

func TestOneCommandWakesAProfile(t *testing.T) {
	t.Parallel()
	c, l := startManaged(t, 1), newLaptop(t)
	c.Ctl(t, "put", "k", "v")
	l.withToken(c.Token(t, "--for=client", "--name=sleeper", "--role=root")).expect(t, 0, "Enrolled", "enroll")
	cert := filepath.Join(l.profile("default"), "client.crt")
	first := read(t, cert)
	l.expect(t, 0, "v", "get", "k")
	if !slices.Equal(read(t, cert), first) {
		t.Error("a new certificate was renewed")
	}
	// A command does not wait long for a renewal that it does not need.
	eventually(t, "a certificate past its half-life is renewed", func() bool {
		l.with(certclock.Variable+"=500h").expect(t, 0, "v", "get", "k")
		return !slices.Equal(read(t, cert), first)
	})
	wake := func(when string) {
		t.Helper()
		before := read(t, cert)
		if out := l.with(c.Env...).expect(t, 0, "", "get", "k", "--command-timeout=30s"); out != "k\nv\n" || slices.Equal(read(t, cert), before) {
			t.Errorf("%s: got %q, or the certificate was not renewed", when, out)
		}
	}
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")
	wake("after a rotation")

	m := c.Members[0]
	m.Stop(t)
	c.Env = []string{certclock.Variable + "=9600h"}
	t.Log(l.with(c.Env...).expect(t, 1, "can still be renewed", "get", "k", "--command-timeout=1s"))
	l.with(c.Env...).expect(t, 0, "expired", "profile", "show")
	c.Launch(t, m)
	m.AwaitReady(t)
	wantText(t, c.Ctl(t, "identity", "list"), ", expired certificate (renewable), ")
	wantText(t, c.Ctl(t, "identity", "list", "-w=json"), `"expired"`)
	wantText(t, c.Ctl(t, "profile", "show"), "until the identity is revoked", "(renewable after expiry)")
	wake("after 400 days")

	// A revoked identity cannot renew its certificate, and must not take that for an outage.
	c.Ctl(t, "identity", "revoke", "client:sleeper")
	l.with(certclock.Variable+"=19200h").expect(t, 1, "revoked", "lock", "job", "--command-timeout=1s", "--", "true")
}

func TestAnSDKClientFollowsARotation(t *testing.T) {
	c, l := startManaged(t, 1), newLaptop(t)
	l.withToken(c.Token(t, "--for=client", "--role=root")).expect(t, 0, "Enrolled", "enroll")
	// No other test runs until the call of Parallel, which Setenv would forbid.
	os.Setenv("MUSTERCTL_PROFILE", l.profile("default")) //nolint:usetesting // see above
	cfg, err := sdk.ConfigFromEnv()
	os.Unsetenv("MUSTERCTL_PROFILE")
	if err != nil {
		t.Fatal(err)
	}
	t.Parallel()
	client := must[*sdk.Client](t)(sdk.Open(t.Context(), cfg))
	defer client.Close()
	c.Ctl(t, "pki", "rotate", "--timeout=90s") // waits for the client
	client.RenewTLS()
	eventually(t, "the client connects under the new CA", func() bool {
		_, err := client.Put(t.Context(), "k", []byte("v"))
		return err == nil
	})
}
