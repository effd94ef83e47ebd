package security

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// readPKIStatus is the output of `pki status -w json`.
type pkiStatus struct {
	Phase    string
	CAs      []struct{ Pin string }
	Exported time.Time
	Exposed  []string
}

func readPKIStatus(t *testing.T, c *harness.ManagedCluster) pkiStatus {
	t.Helper()
	return ctlJSON[pkiStatus](t, c, "pki", "status")
}

// awaitNoLaggards waits until every machine has stored the current CAs.
func awaitNoLaggards(t *testing.T, c *harness.ManagedCluster) {
	t.Helper()
	c.AwaitOutput(t, func(out string) bool { return !strings.Contains(out, "Lagging") }, "pki", "status")
}

// runPKI runs `muster pki` as the administrator.
func runPKI(t *testing.T, c *harness.ManagedCluster, args ...string) harness.Result {
	t.Helper()
	return harness.RunProgram(t, c.Environ(), "", harness.Muster, append([]string{"pki"}, args...)...)
}

func TestRotationListsResumesAndSkipsAStoppedHost(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3)
	h := startWebHost(t, c, "h1", "--enroll-file="+c.TokenFile(t, "--for=agent"))
	awaitNoLaggards(t, c)
	h.Signal(t, syscall.SIGTERM)
	h.Wait(t, harness.WaitTimeout)
	old := readPKIStatus(t, c).CAs[0]

	rotate := harness.Start(t, program.NewOutput(), "", c.Environ(), harness.Muster, "pki", "rotate")
	rotate.Await(t, 2*harness.WaitTimeout, "  agent:h1 has not stored")
	rotate.Signal(t, syscall.SIGINT)
	code := rotate.Wait(t, harness.WaitTimeout).ExitCode()
	if code != 130 || !strings.Contains(rotate.Log(), "pki rotate --resume") {
		t.Fatalf("exit code %d:\n%s", code, rotate.Log())
	}
	runPKI(t, c, "rotate", "--timeout=100ms").Says(t, 1, "Continuing the rotation at step 1",
		"agent:h1", "--skip-lagging")

	// The command outlasts the loss of the quorum, and never skips a member.
	c.Members[0].Kill()
	rotate = harness.Start(t, program.NewOutput(), "", c.Environ(), harness.Muster, "pki", "rotate", "--resume",
		"--skip-lagging", "--grace=0s", "--command-timeout=2s")
	rotate.Await(t, 2*harness.WaitTimeout, "  member:m0 does not answer")
	c.Members[1].Kill()
	rotate.Await(t, 2*harness.WaitTimeout, "Waiting for the cluster")
	c.Launch(t, c.Members[0])
	c.Launch(t, c.Members[1])
	if code := rotate.Wait(t, 2*harness.WaitTimeout).ExitCode(); code != 0 ||
		!strings.Contains(rotate.Log(), "Skipped") || !strings.Contains(rotate.Log(), "pki export FILE") {
		t.Fatalf("exit code %d:\n%s", code, rotate.Log())
	}
	runPKI(t, c, "rotate").Says(t, 1, "--again")
	runPKI(t, c, "rotate", "--resume").Says(t, 0)
	if s := readPKIStatus(t, c); s.Phase != "steady" || len(s.CAs) != 2 || s.CAs[0] == old {
		t.Fatalf("after the rotation: %+v", s)
	}

	// The host knows only the retired CA, and has no token.
	h.start(t)
	h.awaitUp(t, c)
	awaitNoLaggards(t, c)
}

func TestReplacingAMemberAdvisesEnrollmentAndRotation(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 2)
	awaitNoLaggards(t, c)
	m := c.NewMember(t)
	replacing := harness.Start(t, program.NewOutput(), "", c.Environ(), harness.Muster, "ctl", "member", "replace",
		"m1", "--name=m2", "--peer-urls="+m.URL(m.Peer))
	replacing.Await(t, 2*harness.WaitTimeout, "It is promoted once")
	sh := c.AdminShell(t)
	sh.Run(t, paste.Command(t, replacing.Log(), "muster ctl token create")+" > token")
	server := paste.Command(t, replacing.Log(), "muster server", "FILE", "token", "DIR", m.Dir)
	sh.Start(t, server+" --dns-listen= "+strings.Join(slices.Concat(harness.ListenFlags(m)[1:], cluster.FastElections),
		" "))
	code := replacing.Wait(t, 2*harness.WaitTimeout).ExitCode()
	if code != 0 || !strings.Contains(replacing.Log(), "muster ctl pki rotate") {
		t.Fatalf("exit code %d:\n%s", code, replacing.Log())
	}
	if s := readPKIStatus(t, c); !slices.Equal(s.Exposed, []string{"m1"}) {
		t.Errorf("before the rotation: %+v", s)
	}
	c.Ctl(t, "pki", "rotate", "--timeout=30s")
	if s := readPKIStatus(t, c); len(s.Exposed) > 0 {
		t.Errorf("after the rotation: %+v", s)
	}
}

func TestAddingAndRemovingAMemberAdviseEnrollmentAndRotation(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	added := c.TryCtl(t, "member", "add", "m3", "--learner", "--peer-urls=https://"+harness.FreePort(t)).Says(t, 0,
		"token create --for member --name m3")
	c.TryCtl(t, "member", "remove", strings.Fields(added.Stdout)[1]).Says(t, 0, "muster ctl pki rotate")
}

// writeContinuously writes until the test ends, and fails the test if a write fails. It returns a
// function that waits for further writes.
func writeContinuously(t *testing.T, cfg sdk.Config) (progress func()) {
	t.Helper()
	client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), cfg))
	var written atomic.Int64
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(t.Context(), 10*time.Millisecond) {
			ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
			_, err := client.Put(ctx, "written", fmt.Append(nil, written.Load()))
			cancel()
			if err != nil && t.Context().Err() == nil {
				t.Errorf("write %d: %v", written.Load(), err)
			}
			written.Add(1)
		}
	})
	t.Cleanup(func() { wg.Wait(); client.Close() })
	return func() {
		t.Helper()
		from := written.Load()
		harness.Eventually(t, "the writes go on", func() bool { return written.Load() > from+3 })
	}
}

func TestARunningClusterIsAdoptedWithoutAFailedRequest(t *testing.T) {
	slot.Parallel(t)
	c := harness.NewManaged(t)
	c.Cluster = *harness.StartSecured(t, "m1", "m2", "m3")
	root, _ := harness.RootLoginFor(c.Members[0].Client)
	var urls []string
	for _, m := range c.Members {
		urls = append(urls, m.URL(m.Client))
	}
	endpoints := "--endpoints=" + strings.Join(urls, ",")
	c.Env = append(root.Env(), "MUSTER_ENDPOINTS="+strings.Join(urls, ","))
	root.Run(t, "issue", "client", "root")
	progress := writeContinuously(t,
		sdk.Config{Endpoints: urls, TLS: root.User("root").Config(t), Timeout: harness.WaitTimeout})
	var hosts []*webHost
	for _, name := range []string{"h1", "h2"} {
		hosts = append(hosts, startWebHost(t, c, name, append(root.User("root").ClientFlags(""), endpoints)...))
	}
	c.Ctl(t, "node", "drain", "h2")
	instances := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "--keys-only")

	c.TryCtl(t, "token", "create", "--for=agent").Says(t, 1, "pki adopt")
	other := harness.IssueCertificates(t)
	runPKI(t, c, "adopt", "--dir", t.TempDir()).Says(t, 3, "set --dir")
	runPKI(t, c, "adopt", "--dir", string(other)).Says(t, 1, "did not issue the certificate on the client port")
	for _, name := range []string{"ca.crt", "ca.key"} {
		replace(t, other.Path(name), harness.Read(t, root.Path(name)))
	}
	runPKI(t, c, "adopt", "--dir", string(other)).Says(t, 1, "did not issue the certificate on the peer port")
	for range 2 {
		runPKI(t, c, "adopt", "--dir", string(root.PKI)).Says(t, 0, "Enroll yourself")
	}

	admin := c.TokenFile(t, "--for=client", "--role=root", "--name=anne")
	c.Env = nil
	c.Ctl(t, "enroll", "--enroll-file="+admin)
	token := c.TokenFile(t, "--for=agent", "--uses=2", "--services=web")
	for _, h := range hosts {
		h.Signal(t, syscall.SIGTERM)
		h.Wait(t, harness.WaitTimeout)
		h.start(t, "--enroll-file="+token)
		c.AwaitOutput(t, func(out string) bool { return strings.Contains(out, "agent:"+h.name) }, "identity", "list")
		h.awaitUp(t, c)
		progress()
	}
	runPKI(t, c, "rotate", "--timeout=100ms").Says(t, 1, "member:m1 uses manually issued certificate files")
	for _, m := range c.Members {
		m.Stop(t)
		m.Args = slices.DeleteFunc(m.Args, func(flag string) bool { return strings.Contains(flag, string(root.PKI)) })
		m.Start(t)
		progress()
	}
	awaitNoLaggards(t, c)
	if after := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "--keys-only"); after != instances || !strings.Contains(c.Ctl(t, "node", "show", "h2"), "DRAINING") {
		t.Errorf("the instances or the drain changed:\n%s\nwere:\n%s", after, instances)
	}
}

func TestExportAndSnapshotBringBackALostCluster(t *testing.T) {
	slot.Parallel(t)
	c, dir := harness.StartManaged(t, 1), t.TempDir()
	m := c.Members[0]
	h := startWebHost(t, c, "h1", "--enroll-file="+c.TokenFile(t, "--for=agent"))
	c.Token(t, "--for=agent")
	file := func(name, content string) string {
		replace(t, filepath.Join(dir, name), []byte(content))
		return filepath.Join(dir, name)
	}
	id := harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	key, recipient := "--identity="+file("key", id.String()), "--recipient="+id.Recipient().String()
	export, snapshot, foreign := filepath.Join(dir, "ca.age"), filepath.Join(dir, "backup.db"), filepath.Join(dir, "foreign.age")

	runPKI(t, c, "export", export).Says(t, 128, "--passphrase-file")
	runPKI(t, c, "export", export, "--passphrase-file="+file("empty", "\n")).Says(t, 3, "the passphrase is empty")
	runPKI(t, c, "export", filepath.Join(dir, "missing", "ca.age"), recipient).Says(t, 1, "cannot write")
	if s := readPKIStatus(t, c); !s.Exported.IsZero() {
		t.Fatalf("a failed export was recorded: %+v", s)
	}
	c.Ctl(t, "snapshot", "save", snapshot) // which therefore does not know of the export
	runPKI(t, c, "export", export, recipient).Says(t, 0)
	runPKI(t, c, "export", export, recipient).Says(t, 1, "already exists")
	if s := readPKIStatus(t, c); s.Exported.IsZero() || bytes.Contains(harness.Read(t, export), []byte("keys")) {
		t.Fatalf("the export was not recorded, or is not encrypted: %+v", s)
	}
	runPKI(t, harness.StartManaged(t, 1), "export", foreign, recipient).Says(t, 0)

	into := "--data-dir=" + m.Dir
	runPKI(t, c, "import", export, key, into).Says(t, 1, "stop the member")
	m.Kill()
	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	runPKI(t, c, "import", export, key, into).Says(t, 1, "snapshot restore' first")
	c.TryCtl(t, "snapshot", "restore", snapshot, into, "--name="+m.Name, "--initial-advertise-peer-urls="+m.URL(m.Peer)).
		Says(t, 0, "are valid again", "must enroll again", "were dropped", "muster pki import")
	whole := harness.Read(t, export)
	runPKI(t, c, "import", export, into).Says(t, 3, "--identity")
	runPKI(t, c, "import", export, into, "--identity="+file("other",
		harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity()).String())).Says(t, 3, "wrong key")
	runPKI(t, c, "import", file("cut.age", string(whole[:len(whole)-1])), key, into).Says(t, 3, "damaged or truncated")
	runPKI(t, c, "import", foreign, key, into).Says(t, 1, "another cluster")
	for range 2 {
		runPKI(t, c, "import", export, key, into).Says(t, 0)
	}

	c.Launch(t, m, append(harness.ListenFlags(m), "--init="+m.Client)...)
	m.AwaitReady(t)
	if out := c.Ctl(t, "token", "list"); out != "" {
		t.Errorf("tokens survived the restore: %s", out)
	}
	harness.Eventually(t, "the imported file to count as an export", func() bool {
		return !readPKIStatus(t, c).Exported.IsZero()
	})
	// The agent was never restarted. It shows that it is back by renewing for a new lifetime.
	if out := c.Ctl(t, "pki", "lifetime", "7d"); out != "7d\n" {
		t.Errorf("lifetime: %q", out)
	}
	awaitNoLaggards(t, c)
	h.awaitUp(t, c)
}

func TestResetGivesASnapshotWithoutAnExportNewCAs(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, dir := c.Members[0], t.TempDir()
	snapshot, export, keyFile := filepath.Join(dir, "backup.db"), filepath.Join(dir, "ca.age"), filepath.Join(dir, "key")
	key := harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	if err := os.WriteFile(keyFile, []byte(key.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	reset := []string{"reset", export, "--data-dir=" + m.Dir, "--recipient=" + key.Recipient().String()}
	c.Ctl(t, "put", "greeting", "hello")
	c.Ctl(t, "snapshot", "save", snapshot)
	runPKI(t, c, reset...).Says(t, 1, "stop the member")
	m.Kill()
	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	c.TryCtl(t, "snapshot", "restore", snapshot, "--data-dir="+m.Dir, "--name="+m.Name,
		"--initial-advertise-peer-urls="+m.URL(m.Peer)).Says(t, 0, "muster pki reset")
	runPKI(t, c, reset...).Says(t, 0, "--new-admin-profile")
	runPKI(t, c, reset...).Says(t, 1, "already exists")
	runPKI(t, c, "import", export, "--data-dir="+m.Dir, "--identity="+keyFile).Says(t, 1, "add --reset")
	runPKI(t, c, "import", export, "--data-dir="+m.Dir, "--identity="+keyFile, "--reset").Says(t, 0)

	c.Launch(t, m, append(harness.ListenFlags(m), "--init="+m.Client, "--new-admin-profile")...)
	m.AwaitReady(t)
	c.AwaitOutput(t, func(out string) bool { return strings.Contains(out, "hello") }, "get", "greeting")
	startWebHost(t, c, "h1", "--enroll-file="+c.TokenFile(t, "--for=agent"))
	awaitNoLaggards(t, c)
}
