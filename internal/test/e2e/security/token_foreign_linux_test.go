package security

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// launchAsUnit starts a daemon that believes that systemd runs it while the host boots.
func launchAsUnit(t *testing.T, args ...string) *harness.Process {
	t.Helper()
	env := []string{"NOTIFY_SOCKET=" + filepath.Join(t.TempDir(), "none"), harness.SystemIs(t, "starting")}
	p := harness.Start(t, program.NewOutput(), t.TempDir(), env, harness.Muster, args...)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of %s:\n%s", args[0], harness.Tail(p.Log()))
		}
	})
	return p
}

// wantFinalExit waits until p exits so that systemd does not restart it, and returns its error.
func wantFinalExit(t *testing.T, p *harness.Process, text string) string {
	t.Helper()
	if code := p.Wait(t, harness.WaitTimeout).ExitCode(); code != systemd.ExitConfig {
		t.Fatalf("the exit code is %d", code)
	}
	_, message, _ := strings.Cut(p.Log(), "muster: ")
	harness.WantText(t, message, text)
	return message
}

func TestADaemonWithAnotherClustersTokenStops(t *testing.T) {
	slot.Parallel(t)
	for name, d := range map[string]struct {
		kind, user   string
		works, waits string // in the log of a start with and without the cluster
		args         func(token string) []string
	}{
		"agent": {"agent", "agent:h1", "agent is ready", "agent is ready", func(token string) []string {
			return []string{"agent", "--enroll-file", token, "--node-name=h1", "--dns-listen=", "--http-listen="}
		}},
		"sidecar": {"agent", "agent:h1", "serving", "serving", func(token string) []string {
			return []string{
				"registrar", "run", "--enroll-file", token, "--node=h1", "--name=web", "--port=80", "--drain-delay=0s",
				"--", "/bin/sh", "-c", "echo serving >&2; exec /bin/sleep 600",
			}
		}},
		"runner": {"backup", "backup.b1", "took a base", "waiting for the cluster", func(token string) []string {
			return []string{"backup", "run", "--enroll-file", token, "--name=b1", "--unencrypted", "--to=archive"}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			own, other, dir := harness.StartManaged(t, 1), harness.StartManaged(t, 1), t.TempDir()
			launch := func(token string) *harness.Process {
				args := d.args(token)
				return launchAsUnit(t, slices.Insert(args, slices.Index(args, "--enroll-file"), "--data-dir", dir)...)
			}
			works := func(token string) {
				t.Helper()
				p := launch(token)
				p.Await(t, harness.WaitTimeout, d.works)
				p.Signal(t, syscall.SIGTERM)
				p.Wait(t, harness.WaitTimeout)
			}
			spent, foreign := own.TokenFile(t, "--for", d.kind), other.TokenFile(t, "--for", d.kind)
			works(spent)
			works(spent)

			stored := filepath.Join(dir, "identity", "profile.json")
			before := harness.ReadFile(t, stored)
			refused := launch(foreign)
			wantFinalExit(t, refused, "token is for another cluster")
			if strings.Contains(refused.Log(), d.works) || harness.ReadFile(t, stored) != before {
				t.Error("the refused daemon has started to work, or changed its identity")
			}

			own.Members[0].Stop(t)
			waiting := launch(foreign)
			waiting.Await(t, harness.WaitTimeout, d.waits)
			own.Launch(t, own.Members[0])
			advice := wantFinalExit(t, waiting, "token is for another cluster")
			if log := waiting.Log(); strings.Contains(log, "a timeline") {
				t.Error("the runner has archived the wrong cluster")
			}

			works("") // the first remedy
			paste.NewShell(t, harness.Muster).Run(t, paste.Command(t, advice, "mv "))
			works(foreign)
			harness.WantText(t, other.Ctl(t, "identity", "list"), d.user)
		})
	}
}

func TestALinkWithAnotherClustersTokenStops(t *testing.T) {
	slot.Parallel(t)
	us, eu, other, dir := harness.StartManaged(t, 1), harness.StartManaged(t, 1),
		harness.StartManaged(t, 1), t.TempDir()
	reader := []string{"--for=link", "--dc=us"}
	writer := []string{"--for=link", "--dc=eu", "--writer", "--own-dc=us"}
	local, source, foreign := us.TokenFile(t, writer...), eu.TokenFile(t, reader...), other.TokenFile(t, reader...)
	launch := func(local, source string) *harness.Process {
		return launchAsUnit(t, "link", "eu", "--name=a", "--data-dir", dir,
			"--enroll-file", local, "--from-enroll-file", source)
	}
	first := launch(local, source)
	harness.Eventually(t, "the replica is current", func() bool {
		return strings.Contains(us.Ctl(t, "dc", "list"), "current")
	})
	first.Terminate(t, harness.WaitTimeout)

	foreignWriter := other.TokenFile(t, "--for=link", "--dc=eu", "--writer", "--own-dc=eu2")
	wantFinalExit(t, launch(foreignWriter, source), filepath.Join(dir, "eu", "local"))
	wantFinalExit(t, launch(local, foreign), filepath.Join(dir, "eu", "source"))

	eu.Members[0].Stop(t)
	waiting := launch(local, foreign)
	waiting.Await(t, harness.WaitTimeout, "asking its cluster")
	eu.Launch(t, eu.Members[0])
	advice := wantFinalExit(t, waiting, "token is for another cluster")

	paste.NewShell(t, harness.Muster).Run(t, paste.Command(t, advice, "mv "))
	launch(local, foreign).Await(t, harness.WaitTimeout, "enrolled")
	harness.WantText(t, other.Ctl(t, "identity", "list"), "link-us.a")
}

func TestTokensFromBothSidesOfARotationStopNoAgent(t *testing.T) {
	slot.Parallel(t)
	c, other, h := harness.StartManaged(t, 1), harness.StartManaged(t, 1),
		harness.NewEnrolledHost(t, harness.HostWithWeb)
	older := c.Token(t, "--for=agent")
	h.Write(t, "token", c.Token(t, "--for=agent"))
	h.Run(t, nil, "--enroll-file=token")
	h.Stop(t)
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")

	// The host has missed the rotation, so at first it does not know the newer token's CA.
	for i, token := range []string{c.Token(t, "--for=agent"), older} {
		address := []string{"10.0.0.8", "10.0.0.9"}[i]
		h.Write(t, "token", token)
		h.Write(t, "agent.yaml", strings.Replace(harness.HostWithWeb, "10.0.0.7", address, 1))
		h.Run(t, nil, "--enroll-file=token")
		harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, address)
		h.Stop(t)
	}

	h.Run(t, nil, "--enroll-file=token")
	h.Write(t, "token", other.Token(t, "--for=agent"))
	h.Signal(t, syscall.SIGHUP)
	if h.Wait(t, harness.WaitTimeout).Success() {
		t.Error("the agent has reported no failure after a reload with a foreign token")
	}
	harness.WantText(t, h.Log(), "token is for another cluster")
}

func TestAnArchiveBelongsToOneCluster(t *testing.T) {
	slot.Parallel(t)
	production, staging, archives := harness.StartCluster(t, 1), harness.StartCluster(t, 1),
		[]string{t.TempDir(), t.TempDir()}
	launch := func(c *harness.Cluster, to string) *harness.Process {
		return launchAsUnit(t, "backup", "run", "--unencrypted", "--data-dir=state",
			"--to", to, "--endpoints", c.Members[0].Client)
	}
	backUp := func(c *harness.Cluster, to, until string) {
		t.Helper()
		p := launch(c, to)
		p.Await(t, harness.WaitTimeout, until)
		p.Terminate(t, harness.WaitTimeout)
	}
	harness.Put(t, harness.Connect(t, production.Endpoints()...), "owner", "production")
	backUp(production, archives[0], "took a base")
	// Timelines are ordered by their names, which have the time in seconds.
	second := time.Now().Unix()
	harness.Eventually(t, "the next second begins", func() bool { return time.Now().Unix() > second })
	wantFinalExit(t, launch(staging, archives[0]), "its own archive with another --to")
	backUp(staging, archives[1], "took a base")

	bases := harness.Must[[]string](t)(filepath.Glob(archives[1] + "/*/base"))
	timeline := filepath.Dir(bases[0])
	if err := os.Rename(timeline, filepath.Join(archives[0], filepath.Base(timeline))); err != nil {
		t.Fatal(err)
	}
	backUp(production, archives[0], "resuming a timeline")

	restore := []string{"backup", "restore", "--from", archives[0], "--snapshot=-"}
	harness.RunProgram(t, nil, "", harness.Muster, append(restore, "--at=2")...).Says(t, 1, "more than one cluster")
	refused := harness.RunProgram(t, nil, "", harness.Muster, restore...)
	refused.Says(t, 1, "--timeline "+filepath.Base(timeline)+" of cluster 2")
	_, choices, _ := strings.Cut(refused.Stderr, "choose ")
	r := harness.RunProgram(t, nil, "", harness.Muster, append(restore, strings.Fields(choices)[:2]...)...)
	if !strings.Contains(r.Stdout, "production") {
		t.Errorf("the first choice does not restore production: %s", r.Stderr)
	}
}
