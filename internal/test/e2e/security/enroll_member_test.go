package security

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func requireMissing(t *testing.T, path string) {
	t.Helper()
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("%s exists: %v", path, err)
	}
}

// openTo returns an idle HTTP connection that m has already served.
func openTo(t *testing.T, m *harness.Member, config *tls.Config) *tls.Conn {
	t.Helper()
	conn := harness.Must[*tls.Conn](t)(tls.Dial("tcp", m.Client, config))
	t.Cleanup(func() { conn.Close() })
	if !serves(conn) {
		t.Fatalf("%s does not serve a new connection", m.Name)
	}
	return conn
}

// serves reports whether an HTTP connection is still open.
func serves(conn net.Conn) bool {
	conn.SetDeadline(time.Now().Add(harness.WaitTimeout))
	io.WriteString(conn, "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
	r, err := http.ReadResponse(bufio.NewReader(conn), nil)
	return err == nil && r.Body.Close() == nil
}

func TestInitServesCertificateAndPasswordUsers(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, admin := c.Members[0], c.Profile("default")
	ca, cert, key := filepath.Join(admin, "ca.crt"), filepath.Join(admin, "client.crt"), filepath.Join(admin, "client.key")
	c.Ctl(t, "user", "add", "anne:secret")
	c.Ctl(t, "user", "grant-role", "anne", "root")

	etcd := prereq.Helper(t, "etcdctl")
	for _, login := range [][]string{{"--cert", cert, "--key", key}, {"--user", "anne:secret"}} {
		r := harness.RunProgram(t, nil, "", etcd,
			slices.Concat([]string{"--endpoints", m.URL(m.Client), "--cacert", ca, "put", "k", "v"}, login)...)
		if r.Code != 0 {
			t.Errorf("etcdctl %v: %+v", login, r)
		}
	}
	curl := prereq.Program(t, "curl")
	for _, login := range []struct {
		args []string
		want string
	}{
		{[]string{"--cert", cert, "--key", key}, `"count":"1"`},
		{[]string{"--user", "anne:secret"}, `"count":"1"`},
		{nil, "user name is empty"},
		{[]string{"--user", "root:"}, "password"},
	} {
		r := harness.RunProgram(t, nil, "", curl,
			append([]string{"-sS", "--cacert", ca, m.URL(m.Client) + "/v3/kv/range", "-d", `{"key":"aw=="}`},
				login.args...)...)
		if !strings.Contains(r.Stdout, login.want) {
			t.Errorf("curl %v: %+v, want %s", login.args, r, login.want)
		}
	}

	// Revoking the administrator closes its connections, and repeating --init does not undo that.
	conn := openTo(t, m, harness.ProfileTLS(t, admin))
	c.Ctl(t, "--profile=none", "--endpoints", m.URL(m.Client), "--cacert", ca, "--user", "anne:secret", "identity", "revoke", "client:admin", "--force")
	cluster.Eventually(t, 2*time.Second, 20*time.Millisecond, "the revoked connection to close", func() bool { return !serves(conn) })
	m.Stop(t)
	c.Launch(t, m, "--init="+m.Client)
	m.AwaitReady(t)
	if r := c.TryCtl(t, "get", "k"); r.Code == 0 || !strings.Contains(r.Stderr, "revoked") {
		t.Errorf("the revoked administrator: %+v", r)
	}
	m.Stop(t)
	c.Launch(t, m, "--new-admin-profile")
	m.AwaitReady(t)
	c.Ctl(t, "get", "k")
	if n := strings.Count(m.Output.String(), "Created a secure cluster"); n != 1 {
		t.Errorf("the next steps were printed %d times", n)
	}
}

func TestManagedClusterReturnsAfter400Days(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3)
	c.Ctl(t, "put", "k", "v")
	for _, m := range c.Members {
		m.Kill()
	}
	c.Env = []string{certclock.Variable + "=9600h"}
	for _, m := range c.Members {
		c.Launch(t, m)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
		if got := c.Ctl(t, "--endpoints", m.URL(m.Client), "get", "k", "--print-value-only"); got != "v\n" {
			t.Errorf("%s returns %q", m.Name, got)
		}
	}

	// The last member's saved peers must not keep it from continuing alone.
	for _, m := range c.Members {
		m.Kill()
	}
	last := c.Members[2]
	c.Launch(t, last, "--force-new-cluster")
	last.AwaitReady(t)
	c.Ctl(t, "--endpoints", last.URL(last.Client), "put", "k", "w")
}

func TestFounderThatLostItsDiskReturnsWithAToken(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3)
	m := c.Members[0]
	c.Ctl(t, "put", "k", "v")
	harness.Eventually(t, "the admin profile to list all members", func() bool {
		return len(harness.Must[*profile.Profile](t)(profile.Open(c.Profile("default"))).Endpoints()) == 3
	})
	unnamed := c.TokenFile(t, "--for=member")
	m.Kill()
	os.RemoveAll(m.Dir)

	named := c.AdvisedToken(t, c.FailedStart(t, c.Environ(), m, "which answers", "--init="+m.Client))
	c.FailedStart(t, harness.HomeEnv(t.TempDir()), m, "connects to the peer port", "--init="+m.Client)
	c.FailedStart(t, nil, m, "--name m0", "--enroll-file="+unnamed)
	taken := harness.Must[net.Listener](t)(net.Listen("tcp", m.Client))
	c.FailedStart(t, nil, m, "address already in use", "--enroll-file="+named, "--listen-client-urls="+m.URL(m.Client))
	taken.Close()
	requireMissing(t, m.Dir)

	c.Launch(t, m, slices.Concat(harness.ListenFlags(m), []string{"--enroll-file=" + named})...)
	m.AwaitReady(t)
	if got := c.Ctl(t, "--endpoints", m.URL(m.Client), "get", "k", "--print-value-only"); got != "v\n" {
		t.Errorf("the member returns %q", got)
	}
	if token := strings.TrimSpace(string(harness.Read(t, named))); strings.Contains(m.Output.String(), token) {
		t.Error("the token was logged")
	}
	fourth := harness.NewMember(t, "m0")
	fourth.Scheme = "https"
	c.FailedStart(t, nil, fourth, "used", "--enroll-file="+named)
	requireMissing(t, fourth.Dir)

	// The profile stops listing a founder that was removed, but still remembers it.
	m.Kill()
	os.RemoveAll(m.Dir)
	other := c.Members[1]
	harness.Eventually(t, "the founder's removal", func() bool {
		client := []string{"ctl", "--endpoints=" + other.URL(other.Client), "--profile=" + c.Profile("default")}
		for line := range strings.Lines(harness.RunProgram(t, nil, "", harness.Muster,
			append(client, "member", "list")...).Stdout) {
			id, _, _ := strings.Cut(line, ",")
			if strings.Contains(line, m.URL(m.Client)) {
				harness.RunProgram(t, nil, "", harness.Muster, append(client, "member", "remove", id)...)
			}
		}
		harness.RunProgram(t, nil, "", harness.Muster, append(client, "profile", "renew")...)
		return !slices.Contains(harness.Must[*profile.Profile](t)(profile.Open(c.Profile("default"))).Endpoints(),
			m.URL(m.Client))
	})
	c.FailedStart(t, nil, m, "which answers", "--init="+m.Client, "--admin-profile="+c.Profile("default"))
}

func TestRetiringACAClosesOnlyItsManualCertificates(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 2)
	m := c.Members[0]
	config := harness.ProfileTLS(t, c.Profile("default"))
	enrolled := openTo(t, m, config)

	ring := harness.Must[*keyring.Keyring](t)(keyring.Open(keyring.Dir(m.Dir)))
	issued := harness.Must[*pki.Issued](t)(ring.ClientCA().Issue(pki.Request{CommonName: "anne", Valid: time.Hour}))
	cert, key := filepath.Join(t.TempDir(), "crt"), filepath.Join(t.TempDir(), "key")
	if err := issued.Save(cert, key); err != nil {
		t.Fatal(err)
	}
	config = config.Clone()
	config.Certificates = []tls.Certificate{harness.Must[tls.Certificate](t)(tls.LoadX509KeyPair(cert, key))}
	manual := openTo(t, m, config)

	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")
	harness.Eventually(t, "the connection with a manual certificate to close", func() bool { return !serves(manual) })
	harness.Eventually(t, "the old peer connections to close", func() bool {
		return strings.Contains(m.Log(), replacedPeer)
	})
	if !serves(enrolled) {
		t.Error("the connection of an enrolled identity was closed")
	}
	c.Ctl(t, "put", "k", "v")
}

func TestRestoredMembersStartWithTheirUsualCommands(t *testing.T) {
	slot.Parallel(t)
	c, dir := harness.StartManaged(t, 3), t.TempDir()
	snapshot, token := filepath.Join(dir, "snapshot"), c.TokenFile(t, "--for=member")
	c.Ctl(t, "put", "k", "v")
	c.Ctl(t, "--endpoints", c.Members[0].URL(c.Members[0].Client), "snapshot", "save", snapshot)
	sh := c.Shell(t)
	sh.Run(t, "echo open sesame > passphrase; muster ctl pki export ca.age --passphrase-file passphrase")
	var initial []string
	for _, m := range c.Members {
		m.Kill()
		os.RemoveAll(m.Dir)
		initial = append(initial, m.Name+"="+m.URL(m.Peer))
	}
	usual := [][]string{{"--init=" + c.Members[0].Client}, {"--enroll-file=" + token}, nil}
	for i, m := range c.Members {
		restored := c.TryCtl(t, "snapshot", "restore", snapshot, "--data-dir", m.Dir, "--name", m.Name,
			"--initial-advertise-peer-urls", m.URL(m.Peer), "--initial-cluster", strings.Join(initial, ","))
		sh.Run(t, paste.Command(t, restored.Stderr, "muster pki import", "FILE", "ca.age --passphrase-file passphrase"))
		// The ports of a test are not adjacent.
		c.Launch(t, m, append(usual[i], "--listen-client-urls="+m.URL(m.Client))...)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
		if out := c.Ctl(t, "--endpoints", m.URL(m.Client), "member", "list"); !strings.Contains(out, m.Name+", "+m.URL(m.Peer)+", "+m.URL(m.Client)) {
			t.Errorf("%s is not listed as before:\n%s", m.Name, out)
		}
	}
	harness.WantText(t, sh.Run(t, "muster ctl get k && muster ctl user list"), "k\nv\n", "root")
	for _, m := range c.Members {
		m.Kill()
	}
	last := c.Members[2]
	c.Launch(t, last, "--force-new-cluster")
	last.AwaitReady(t)
	c.Ctl(t, "--endpoints", last.URL(last.Client), "put", "k", "w")
}

func TestSingleMemberMovesAndMovesBack(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, other := c.Members[0], harness.NewMember(t, "m0")
	other.Scheme = "https"
	for _, to := range []*harness.Member{other, m} {
		m.Kill()
		c.Launch(t, m, append(harness.ListenFlags(to), "--init="+to.Client)...)
		m.AwaitReady(t)
		harness.Eventually(t, "the admin profile to follow", func() bool {
			return slices.Contains(harness.Must[*profile.Profile](t)(profile.Open(c.Profile("default"))).Endpoints(),
				to.URL(to.Client))
		})
		if out := c.Ctl(t, "member", "list"); !strings.Contains(out, to.URL(to.Peer)) {
			t.Errorf("the peer URL is not %s: %s", to.Peer, out)
		}
	}
}

func TestOutdatedKeyringWithoutDataYieldsToAToken(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, old := c.NewMember(t), harness.Must[*keyring.Keyring](t)(keyring.Open(keyring.Dir(c.Members[0].Dir)))
	harness.Must[*keyring.Keyring](t)(keyring.Install(keyring.Dir(m.Dir), old.Export()))
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")

	c.FailedStart(t, nil, m, "is for the name m9", "--enroll-file="+c.TokenFile(t, "--for=member", "--name=m9"))
	harness.Must[*keyring.Keyring](t)(keyring.Open(keyring.Dir(m.Dir)))
	token := "--enroll-file=" + c.TokenFile(t, "--for=member")
	c.Launch(t, m, append(harness.ListenFlags(m), token)...)
	m.AwaitReady(t)

	wiped := harness.NewMember(t, m.Name)
	wiped.Scheme = "https"
	c.FailedStart(t, nil, wiped, "--for member --name m1", token)
}

func TestSnapshotIsRestoredBesideAKeyring(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, snapshot := c.Members[0], filepath.Join(t.TempDir(), "snapshot")
	c.Ctl(t, "put", "k", "v")
	c.Ctl(t, "snapshot", "save", snapshot)
	m.Kill()
	ring := harness.Must[*keyring.Keyring](t)(keyring.Open(keyring.Dir(m.Dir)))
	os.RemoveAll(m.Dir)
	harness.Must[*keyring.Keyring](t)(keyring.Install(keyring.Dir(m.Dir), ring.Export()))
	c.Ctl(t, "snapshot", "restore", snapshot, "--data-dir", m.Dir, harness.RestoreElsewhere(t))

	c.Launch(t, m, slices.Concat(harness.ListenFlags(m), []string{"--init=" + m.Client})...)
	m.AwaitReady(t)
	if got := c.Ctl(t, "get", "k", "--print-value-only"); got != "v\n" || strings.Contains(m.Log(), "Created a secure cluster") {
		t.Errorf("the restored member returns %q, or reports a new cluster", got)
	}
}
