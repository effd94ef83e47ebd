package security

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestBadTokensAreExplainedAndLeaveNothing(t *testing.T) {
	slot.Parallel(t)
	c, plain := harness.StartManaged(t, 1), harness.StartCluster(t, 1)
	create := func(args ...string) string {
		return c.Token(t, append([]string{"--for=client", "--role=root"}, args...)...)
	}
	expired, spent, revoked, good := create("--ttl=1s"), create(), create(), create()
	changed := func(change func(*enroll.Token)) string {
		token := harness.Must[enroll.Token](t)(enroll.ParseToken(good))
		change(&token)
		return token.Encode()
	}
	harness.NewLaptop(t).WithToken(spent).Expect(t, 0, "Enrolled as client:first", "enroll", "--name=first")
	c.Ctl(t, "token", "revoke", revoked)
	harness.Eventually(t, "the token expires", func() bool {
		return strings.Contains(c.Ctl(t, "token", "list", "--all"), "expired")
	})

	l := harness.NewLaptop(t)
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
		out := l.WithToken(bad.token).Expect(t, bad.code, bad.want, "enroll")
		t.Log(out)
		if left, _ := os.ReadDir(l.Home); len(left) > 0 || bad.token != "" && strings.Contains(out, bad.token[60:100]) {
			t.Errorf("%s: %v is left, or the secret was printed:\n%s", bad.want, left, out)
		}
	}

	l.WithToken(good).Expect(t, 0, filepath.Join(l.Profile("default"), "client.key"), "enroll", "--name=ann")
	l.WithToken(good).Expect(t, 0, "Already enrolled as client:ann", "enroll")
	l.WithToken(create()).Expect(t, 1, "already holds the identity client:ann", "enroll", "--name=bob")
	l.WithToken(changed(func(k *enroll.Token) { k.Pin, k.ID = enroll.Sum(nil), "0123456789ab" })).Expect(t, 1,
		"belongs to another cluster", "enroll")
	l.Expect(t, 0, "OK", "put", "k", "v")

	c.Ctl(t, "identity", "revoke", "client:ann")
	t.Log(l.Expect(t, 1, "revoked", "get", "k"))
	l.Expect(t, 1, "revoked", "profile", "renew")
	l.WithToken(good).Expect(t, 1, "revoked", "enroll")
	l.WithToken(create("--name=ann")).Expect(t, 0, "Enrolled as client:ann", "enroll")
	l.Expect(t, 0, "k\nv\n", "get", "k")
}

func TestFlagsAndVariablesTakePrecedenceOverAProfile(t *testing.T) {
	slot.Parallel(t)
	c, plain := harness.StartManaged(t, 1), harness.StartCluster(t, 1)
	admin, ours, theirs := harness.Laptop{Home: c.Home}, c.Members[0].Client, plain.Members[0].Client
	c.Ctl(t, "put", "k", "managed")
	c.Ctl(t, "user", "add", "bob:secret")
	c.Ctl(t, "role", "add", "nothing")
	admin.Expect(t, 0, "OK", "--endpoints="+theirs, "put", "k", "plain")
	admin.WithToken(c.Token(t, "--for=client", "--role=nothing")).Expect(t, 0,
		"--profile app", "enroll", "--profile=app")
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
		admin.With(strings.Fields(row.env)...).Expect(t, row.code, row.want, append(row.args, "get", "k")...)
	}
	harness.NewLaptop(t).With("MUSTERTEST_SYSTEM_PROFILE="+c.Profile("default")).Expect(t, 0, "managed", "get", "k")

	admin.Expect(t, 0, "is healthy", "endpoint", "health", "--cluster")
	admin.Expect(t, 0, "", "top")
	admin.Expect(t, 0, "saved", "snapshot", "save", filepath.Join(t.TempDir(), "db"))
	t.Log(admin.Expect(t, 0, "active, client:admin", "profile", "list"))
	t.Log(admin.Expect(t, 0, "Roles:     nothing", "--profile=app", "profile", "show"))
	admin.Expect(t, 0, "\nExpires:   20", "--profile=app", "profile", "show")
	admin.Expect(t, 0, "app\n", "--profile=app", "profile", "renew")
}

func TestOneCommandWakesAProfile(t *testing.T) {
	slot.Parallel(t)
	c, l := harness.StartManaged(t, 1), harness.NewLaptop(t)
	c.Ctl(t, "put", "k", "v")
	l.WithToken(c.Token(t, "--for=client", "--name=sleeper", "--role=root")).Expect(t, 0, "Enrolled", "enroll")
	cert := filepath.Join(l.Profile("default"), "client.crt")
	first := harness.Read(t, cert)
	l.Expect(t, 0, "v", "get", "k")
	if !slices.Equal(harness.Read(t, cert), first) {
		t.Error("a new certificate was renewed")
	}
	// A command does not wait long for a renewal that it does not need.
	harness.Eventually(t, "a certificate past its half-life is renewed", func() bool {
		l.With(certclock.Variable+"=500h").Expect(t, 0, "v", "get", "k")
		return !slices.Equal(harness.Read(t, cert), first)
	})
	wake := func(when string) {
		t.Helper()
		before := harness.Read(t, cert)
		out := l.With(c.Env...).Expect(t, 0, "", "get", "k", "--command-timeout=30s")
		if out != "k\nv\n" || slices.Equal(harness.Read(t, cert), before) {
			t.Errorf("%s: got %q, or the certificate was not renewed", when, out)
		}
	}
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")
	wake("after a rotation")

	m := c.Members[0]
	m.Stop(t)
	c.Env = []string{certclock.Variable + "=9600h"}
	t.Log(l.With(c.Env...).Expect(t, 1, "can still be renewed", "get", "k", "--command-timeout=1s"))
	l.With(c.Env...).Expect(t, 0, "expired", "profile", "show")
	c.Launch(t, m)
	m.AwaitReady(t)
	harness.WantText(t, c.Ctl(t, "identity", "list"), ", expired certificate (renewable), ")
	harness.WantText(t, c.Ctl(t, "identity", "list", "-w=json"), `"expired"`)
	harness.WantText(t, c.Ctl(t, "profile", "show"), "until the identity is revoked", "(renewable after expiry)")
	wake("after 400 days")

	// A revoked identity cannot renew its certificate, and must not take that for an outage.
	c.Ctl(t, "identity", "revoke", "client:sleeper")
	l.With(certclock.Variable+"=19200h").Expect(t, 1, "revoked", "lock", "job", "--command-timeout=1s", "--", "true")
}

func TestAnSDKClientFollowsARotation(t *testing.T) {
	slot.Parallel(t)
	c, l := harness.StartManaged(t, 1), harness.NewLaptop(t)
	l.WithToken(c.Token(t, "--for=client", "--role=root")).Expect(t, 0, "Enrolled", "enroll")
	env := append(harness.HomeEnv(t.TempDir()), profileClientEnv+"=1", "MUSTERCTL_PROFILE="+l.Profile("default"))
	client := harness.Start(t, program.NewOutput(), "", env, harness.Must[string](t)(os.Executable()))
	client.Await(t, harness.WaitTimeout, "opened")

	c.Ctl(t, "pki", "rotate", "--timeout=90s") // waits for the client
	client.Signal(t, syscall.SIGTERM)
	client.Await(t, harness.WaitTimeout, "wrote under the new CA")
}

// profileClientEnv makes the test binary call runProfileClient. The SDK finds a profile only in the
// environment, which parallel tests must not change.
const profileClientEnv = "MUSTER_E2E_PROFILE_CLIENT"

// runProfileClient keeps a client open until SIGTERM, and then writes over a new connection.
func runProfileClient() error {
	ctx := context.Background()
	rotated, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()

	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		return err
	}
	client, err := sdk.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	fmt.Println("opened")

	<-rotated.Done()
	client.RenewTLS()
	for ; ; time.Sleep(5 * time.Millisecond) {
		if _, err := client.Put(ctx, "k", []byte("v")); err == nil {
			fmt.Println("wrote under the new CA")
			return nil
		}
	}
}
