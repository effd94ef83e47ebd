package e2e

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
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// pkiStatus is the output of `pki status -w json`.
type pkiStatus struct {
	Phase    string
	CAs      []struct{ Pin string }
	Exported time.Time
	Exposed  []string
}

func (c *managedCluster) pkiStatus(t *testing.T) pkiStatus {
	t.Helper()
	return ctlJSON[pkiStatus](t, c, "pki", "status")
}

// awaitNoLaggards waits until every machine has stored the current CAs.
func (c *managedCluster) awaitNoLaggards(t *testing.T) {
	t.Helper()
	c.awaitOutput(t, func(out string) bool { return !strings.Contains(out, "Lagging") }, "pki", "status")
}

// pki runs `muster pki` as the administrator.
func (c *managedCluster) pki(t *testing.T, args ...string) result {
	t.Helper()
	return runProgram(t, c.Environ(), "", muster, append([]string{"pki"}, args...)...)
}

func TestRotationListsResumesAndSkipsAStoppedHost(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 3)
	h := startWebHost(t, c, "h1", "--enroll-file="+c.TokenFile(t, "--for=agent"))
	c.awaitNoLaggards(t)
	h.Signal(t, syscall.SIGTERM)
	h.Wait(t, waitTimeout)
	old := c.pkiStatus(t).CAs[0]

	rotate := start(t, program.NewOutput(), "", c.Environ(), muster, "pki", "rotate")
	rotate.Await(t, 2*waitTimeout, "  agent:h1 has not stored")
	rotate.Signal(t, syscall.SIGINT)
	if code := rotate.Wait(t, waitTimeout).ExitCode(); code != 130 || !strings.Contains(rotate.Log(), "pki rotate --resume") {
		t.Fatalf("exit code %d:\n%s", code, rotate.Log())
	}
	c.pki(t, "rotate", "--timeout=100ms").says(t, 1, "Continuing the rotation at step 1", "agent:h1", "--skip-lagging")

	// The command outlasts the loss of the quorum, and never skips a member.
	c.Members[0].Kill()
	rotate = start(t, program.NewOutput(), "", c.Environ(), muster, "pki", "rotate", "--resume", "--skip-lagging", "--grace=0s", "--command-timeout=2s")
	rotate.Await(t, 2*waitTimeout, "  member:m0 does not answer")
	c.Members[1].Kill()
	rotate.Await(t, 2*waitTimeout, "Waiting for the cluster")
	c.Launch(t, c.Members[0])
	c.Launch(t, c.Members[1])
	if code := rotate.Wait(t, 2*waitTimeout).ExitCode(); code != 0 || !strings.Contains(rotate.Log(), "Skipped") || !strings.Contains(rotate.Log(), "pki export FILE") {
		t.Fatalf("exit code %d:\n%s", code, rotate.Log())
	}
	c.pki(t, "rotate").says(t, 1, "--again")
	c.pki(t, "rotate", "--resume").says(t, 0)
	if s := c.pkiStatus(t); s.Phase != "steady" || len(s.CAs) != 2 || s.CAs[0] == old {
		t.Fatalf("after the rotation: %+v", s)
	}

	// The host knows only the retired CA, and has no token.
	h.start(t)
	h.awaitUp(t, c)
	c.awaitNoLaggards(t)
}

func TestReplacingAMemberAdvisesEnrollmentAndRotation(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 2)
	c.awaitNoLaggards(t)
	m := c.NewMember(t)
	replacing := start(t, program.NewOutput(), "", c.Environ(), muster, "ctl", "member", "replace", "m1", "--name=m2", "--peer-urls="+m.URL(m.Peer))
	replacing.Await(t, 2*waitTimeout, "It is promoted once")
	sh := c.adminShell(t)
	sh.Run(t, paste.Command(t, replacing.Log(), "muster ctl token create")+" > token")
	server := paste.Command(t, replacing.Log(), "muster server", "FILE", "token", "DIR", m.Dir)
	sh.Start(t, server+" --dns-listen= "+strings.Join(slices.Concat(listenFlags(m)[1:], cluster.FastElections), " "))
	if code := replacing.Wait(t, 2*waitTimeout).ExitCode(); code != 0 || !strings.Contains(replacing.Log(), "muster ctl pki rotate") {
		t.Fatalf("exit code %d:\n%s", code, replacing.Log())
	}
	if s := c.pkiStatus(t); !slices.Equal(s.Exposed, []string{"m1"}) {
		t.Errorf("before the rotation: %+v", s)
	}
	c.Ctl(t, "pki", "rotate", "--timeout=30s")
	if s := c.pkiStatus(t); len(s.Exposed) > 0 {
		t.Errorf("after the rotation: %+v", s)
	}
}

func TestAddingAndRemovingAMemberAdviseEnrollmentAndRotation(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	added := c.TryCtl(t, "member", "add", "m3", "--learner", "--peer-urls=https://"+freePort(t)).says(t, 0, "token create --for member --name m3")
	c.TryCtl(t, "member", "remove", strings.Fields(added.stdout)[1]).says(t, 0, "muster ctl pki rotate")
}

// writeContinuously writes until the test ends, and fails the test if a write fails. It returns a
// function that waits for further writes.
func writeContinuously(t *testing.T, cfg sdk.Config) (progress func()) {
	t.Helper()
	client := must[*sdk.Client](t)(sdk.Open(t.Context(), cfg))
	var written atomic.Int64
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(t.Context(), 10*time.Millisecond) {
			ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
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
		eventually(t, "the writes go on", func() bool { return written.Load() > from+3 })
	}
}

func TestARunningClusterIsAdoptedWithoutAFailedRequest(t *testing.T) {
	t.Parallel()
	c := newManaged(t)
	c.Cluster = *startSecured(t, "m1", "m2", "m3")
	root, _ := rootLoginFor(c.Members[0].Client)
	var urls []string
	for _, m := range c.Members {
		urls = append(urls, m.URL(m.Client))
	}
	endpoints := "--endpoints=" + strings.Join(urls, ",")
	c.Env = append(root.env(), "MUSTER_ENDPOINTS="+strings.Join(urls, ","))
	root.Run(t, "issue", "client", "root")
	progress := writeContinuously(t, sdk.Config{Endpoints: urls, TLS: root.User("root").Config(t), Timeout: waitTimeout})
	var hosts []*webHost
	for _, name := range []string{"h1", "h2"} {
		hosts = append(hosts, startWebHost(t, c, name, append(root.User("root").ClientFlags(""), endpoints)...))
	}
	c.Ctl(t, "node", "drain", "h2")
	instances := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "--keys-only")

	c.TryCtl(t, "token", "create", "--for=agent").says(t, 1, "pki adopt")
	other := issue(t)
	c.pki(t, "adopt", "--dir", t.TempDir()).says(t, 3, "set --dir")
	c.pki(t, "adopt", "--dir", string(other)).says(t, 1, "did not issue the certificate on the client port")
	for _, name := range []string{"ca.crt", "ca.key"} {
		replace(t, other.Path(name), read(t, root.Path(name)))
	}
	c.pki(t, "adopt", "--dir", string(other)).says(t, 1, "did not issue the certificate on the peer port")
	for range 2 {
		c.pki(t, "adopt", "--dir", string(root.PKI)).says(t, 0, "Enroll yourself")
	}

	admin := c.TokenFile(t, "--for=client", "--role=root", "--name=anne")
	c.Env = nil
	c.Ctl(t, "enroll", "--enroll-file="+admin)
	token := c.TokenFile(t, "--for=agent", "--uses=2", "--services=web")
	for _, h := range hosts {
		h.Signal(t, syscall.SIGTERM)
		h.Wait(t, waitTimeout)
		h.start(t, "--enroll-file="+token)
		c.awaitOutput(t, func(out string) bool { return strings.Contains(out, "agent:"+h.name) }, "identity", "list")
		h.awaitUp(t, c)
		progress()
	}
	c.pki(t, "rotate", "--timeout=100ms").says(t, 1, "member:m1 uses manually issued certificate files")
	for _, m := range c.Members {
		m.Stop(t)
		m.Args = slices.DeleteFunc(m.Args, func(flag string) bool { return strings.Contains(flag, string(root.PKI)) })
		m.Start(t)
		progress()
	}
	c.awaitNoLaggards(t)
	if after := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "--keys-only"); after != instances || !strings.Contains(c.Ctl(t, "node", "show", "h2"), "DRAINING") {
		t.Errorf("the instances or the drain changed:\n%s\nwere:\n%s", after, instances)
	}
}

func TestExportAndSnapshotBringBackALostCluster(t *testing.T) {
	t.Parallel()
	c, dir := startManaged(t, 1), t.TempDir()
	m := c.Members[0]
	h := startWebHost(t, c, "h1", "--enroll-file="+c.TokenFile(t, "--for=agent"))
	c.Token(t, "--for=agent")
	file := func(name, content string) string {
		replace(t, filepath.Join(dir, name), []byte(content))
		return filepath.Join(dir, name)
	}
	id := must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	key, recipient := "--identity="+file("key", id.String()), "--recipient="+id.Recipient().String()
	export, snapshot, foreign := filepath.Join(dir, "ca.age"), filepath.Join(dir, "backup.db"), filepath.Join(dir, "foreign.age")

	c.pki(t, "export", export).says(t, 128, "--passphrase-file")
	c.pki(t, "export", export, "--passphrase-file="+file("empty", "\n")).says(t, 3, "the passphrase is empty")
	c.pki(t, "export", filepath.Join(dir, "missing", "ca.age"), recipient).says(t, 1, "cannot write")
	if s := c.pkiStatus(t); !s.Exported.IsZero() {
		t.Fatalf("a failed export was recorded: %+v", s)
	}
	c.Ctl(t, "snapshot", "save", snapshot) // which therefore does not know of the export
	c.pki(t, "export", export, recipient).says(t, 0)
	c.pki(t, "export", export, recipient).says(t, 1, "already exists")
	if s := c.pkiStatus(t); s.Exported.IsZero() || bytes.Contains(read(t, export), []byte("keys")) {
		t.Fatalf("the export was not recorded, or is not encrypted: %+v", s)
	}
	startManaged(t, 1).pki(t, "export", foreign, recipient).says(t, 0)

	into := "--data-dir=" + m.Dir
	c.pki(t, "import", export, key, into).says(t, 1, "stop the member")
	m.Kill()
	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	c.pki(t, "import", export, key, into).says(t, 1, "snapshot restore' first")
	c.TryCtl(t, "snapshot", "restore", snapshot, into, "--name="+m.Name, "--initial-advertise-peer-urls="+m.URL(m.Peer)).
		says(t, 0, "are valid again", "must enroll again", "were dropped", "muster pki import")
	whole := read(t, export)
	c.pki(t, "import", export, into).says(t, 3, "--identity")
	c.pki(t, "import", export, into, "--identity="+file("other", must[*age.X25519Identity](t)(age.GenerateX25519Identity()).String())).says(t, 3, "wrong key")
	c.pki(t, "import", file("cut.age", string(whole[:len(whole)-1])), key, into).says(t, 3, "damaged or truncated")
	c.pki(t, "import", foreign, key, into).says(t, 1, "another cluster")
	for range 2 {
		c.pki(t, "import", export, key, into).says(t, 0)
	}

	c.Launch(t, m, append(listenFlags(m), "--init="+m.Client)...)
	m.AwaitReady(t)
	if out := c.Ctl(t, "token", "list"); out != "" {
		t.Errorf("tokens survived the restore: %s", out)
	}
	eventually(t, "the imported file to count as an export", func() bool { return !c.pkiStatus(t).Exported.IsZero() })
	// The agent was never restarted. It shows that it is back by renewing for a new lifetime.
	if out := c.Ctl(t, "pki", "lifetime", "7d"); out != "7d\n" {
		t.Errorf("lifetime: %q", out)
	}
	c.awaitNoLaggards(t)
	h.awaitUp(t, c)
}

func TestResetGivesASnapshotWithoutAnExportNewCAs(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	m, dir := c.Members[0], t.TempDir()
	snapshot, export, keyFile := filepath.Join(dir, "backup.db"), filepath.Join(dir, "ca.age"), filepath.Join(dir, "key")
	key := must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	if err := os.WriteFile(keyFile, []byte(key.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	reset := []string{"reset", export, "--data-dir=" + m.Dir, "--recipient=" + key.Recipient().String()}
	c.Ctl(t, "put", "greeting", "hello")
	c.Ctl(t, "snapshot", "save", snapshot)
	c.pki(t, reset...).says(t, 1, "stop the member")
	m.Kill()
	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	c.TryCtl(t, "snapshot", "restore", snapshot, "--data-dir="+m.Dir, "--name="+m.Name, "--initial-advertise-peer-urls="+m.URL(m.Peer)).says(t, 0, "muster pki reset")
	c.pki(t, reset...).says(t, 0, "--new-admin-profile")
	c.pki(t, reset...).says(t, 1, "already exists")
	c.pki(t, "import", export, "--data-dir="+m.Dir, "--identity="+keyFile).says(t, 1, "add --reset")
	c.pki(t, "import", export, "--data-dir="+m.Dir, "--identity="+keyFile, "--reset").says(t, 0)

	c.Launch(t, m, append(listenFlags(m), "--init="+m.Client, "--new-admin-profile")...)
	m.AwaitReady(t)
	c.awaitOutput(t, func(out string) bool { return strings.Contains(out, "hello") }, "get", "greeting")
	startWebHost(t, c, "h1", "--enroll-file="+c.TokenFile(t, "--for=agent"))
	c.awaitNoLaggards(t)
}
