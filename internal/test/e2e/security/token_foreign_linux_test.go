package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/program"
)

// launchAsUnit starts a daemon that believes that systemd runs it while the host boots.
func launchAsUnit(t *testing.T, args ...string) *process {
	t.Helper()
	env := []string{"NOTIFY_SOCKET=" + filepath.Join(t.TempDir(), "none"), systemIs(t, "starting")}
	p := start(t, program.NewOutput(), t.TempDir(), env, muster, args...)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of %s:\n%s", args[0], tail(p.Log()))
		}
	})
	return p
}

// wantFinalExit waits until p exits so that systemd does not restart it, and returns its error.
func wantFinalExit(t *testing.T, p *process, text string) string {
	t.Helper()
	if code := p.Wait(t, waitTimeout).ExitCode(); code != systemd.ExitConfig {
		t.Fatalf("the exit code is %d", code)
	}
	_, message, _ := strings.Cut(p.Log(), "muster: ")
	wantText(t, message, text)
	return message
}

func TestADaemonWithAnotherClustersTokenStops(t *testing.T) {
	t.Parallel()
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
			t.Parallel()
			own, other, dir := startManaged(t, 1), startManaged(t, 1), t.TempDir()
			launch := func(token string) *process {
				args := d.args(token)
				return launchAsUnit(t, slices.Insert(args, slices.Index(args, "--enroll-file"), "--data-dir", dir)...)
			}
			works := func(token string) {
				t.Helper()
				p := launch(token)
				p.Await(t, waitTimeout, d.works)
				p.Signal(t, syscall.SIGTERM)
				p.Wait(t, waitTimeout)
			}
			spent, foreign := own.TokenFile(t, "--for", d.kind), other.TokenFile(t, "--for", d.kind)
			works(spent)
			works(spent)

			stored := filepath.Join(dir, "identity", "profile.json")
			before := readFile(t, stored)
			refused := launch(foreign)
			wantFinalExit(t, refused, "token is for another cluster")
			if strings.Contains(refused.Log(), d.works) || readFile(t, stored) != before {
				t.Error("the refused daemon has started to work, or changed its identity")
			}

			own.Members[0].Stop(t)
			waiting := launch(foreign)
			waiting.Await(t, waitTimeout, d.waits)
			own.Launch(t, own.Members[0])
			advice := wantFinalExit(t, waiting, "token is for another cluster")
			if log := waiting.Log(); strings.Contains(log, "a timeline") {
				t.Error("the runner has archived the wrong cluster")
			}

			works("") // the first remedy
			paste.NewShell(t, muster).Run(t, paste.Command(t, advice, "mv "))
			works(foreign)
			wantText(t, other.Ctl(t, "identity", "list"), d.user)
		})
	}
}

func TestALinkWithAnotherClustersTokenStops(t *testing.T) {
	t.Parallel()
	us, eu, other, dir := startManaged(t, 1), startManaged(t, 1), startManaged(t, 1), t.TempDir()
	reader := []string{"--for=link", "--dc=us"}
	writer := []string{"--for=link", "--dc=eu", "--writer", "--own-dc=us"}
	local, source, foreign := us.TokenFile(t, writer...), eu.TokenFile(t, reader...), other.TokenFile(t, reader...)
	launch := func(local, source string) *process {
		return launchAsUnit(t, "link", "eu", "--name=a", "--data-dir", dir,
			"--enroll-file", local, "--from-enroll-file", source)
	}
	first := launch(local, source)
	eventually(t, "the replica is current", func() bool { return strings.Contains(us.Ctl(t, "dc", "list"), "current") })
	first.Terminate(t, waitTimeout)

	foreignWriter := other.TokenFile(t, "--for=link", "--dc=eu", "--writer", "--own-dc=eu2")
	wantFinalExit(t, launch(foreignWriter, source), filepath.Join(dir, "eu", "local"))
	wantFinalExit(t, launch(local, foreign), filepath.Join(dir, "eu", "source"))

	eu.Members[0].Stop(t)
	waiting := launch(local, foreign)
	waiting.Await(t, waitTimeout, "asking its cluster")
	eu.Launch(t, eu.Members[0])
	advice := wantFinalExit(t, waiting, "token is for another cluster")

	paste.NewShell(t, muster).Run(t, paste.Command(t, advice, "mv "))
	launch(local, foreign).Await(t, waitTimeout, "enrolled")
	wantText(t, other.Ctl(t, "identity", "list"), "link-us.a")
}

func TestTokensFromBothSidesOfARotationStopNoAgent(t *testing.T) {
	t.Parallel()
	c, other, h := startManaged(t, 1), startManaged(t, 1), newEnrolledHost(t, hostWithWeb)
	older := c.Token(t, "--for=agent")
	h.write(t, "token", c.Token(t, "--for=agent"))
	h.run(t, nil, "--enroll-file=token")
	h.stop(t)
	c.Ctl(t, "pki", "rotate", "--skip-lagging", "--grace=0s")

	// The host has missed the rotation, so at first it does not know the newer token's CA.
	for i, token := range []string{c.Token(t, "--for=agent"), older} {
		address := []string{"10.0.0.8", "10.0.0.9"}[i]
		h.write(t, "token", token)
		h.write(t, "agent.yaml", strings.Replace(hostWithWeb, "10.0.0.7", address, 1))
		h.run(t, nil, "--enroll-file=token")
		awaitAddresses(t, c.Members[0].DNS, webName, address)
		h.stop(t)
	}

	h.run(t, nil, "--enroll-file=token")
	h.write(t, "token", other.Token(t, "--for=agent"))
	h.Signal(t, syscall.SIGHUP)
	if h.Wait(t, waitTimeout).Success() {
		t.Error("the agent has reported no failure after a reload with a foreign token")
	}
	wantText(t, h.Log(), "token is for another cluster")
}

func TestAnArchiveBelongsToOneCluster(t *testing.T) {
	t.Parallel()
	production, staging, archives := startCluster(t, 1), startCluster(t, 1), []string{t.TempDir(), t.TempDir()}
	launch := func(c *Cluster, to string) *process {
		return launchAsUnit(t, "backup", "run", "--unencrypted", "--data-dir=state",
			"--to", to, "--endpoints", c.Members[0].Client)
	}
	backUp := func(c *Cluster, to, until string) {
		t.Helper()
		p := launch(c, to)
		p.Await(t, waitTimeout, until)
		p.Terminate(t, waitTimeout)
	}
	put(t, connect(t, production.Endpoints()...), "owner", "production")
	backUp(production, archives[0], "took a base")
	// Timelines are ordered by their names, which have the time in seconds.
	second := time.Now().Unix()
	eventually(t, "the next second begins", func() bool { return time.Now().Unix() > second })
	wantFinalExit(t, launch(staging, archives[0]), "its own archive with another --to")
	backUp(staging, archives[1], "took a base")

	bases := must[[]string](t)(filepath.Glob(archives[1] + "/*/base"))
	timeline := filepath.Dir(bases[0])
	if err := os.Rename(timeline, filepath.Join(archives[0], filepath.Base(timeline))); err != nil {
		t.Fatal(err)
	}
	backUp(production, archives[0], "resuming a timeline")

	restore := []string{"backup", "restore", "--from", archives[0], "--snapshot=-"}
	runProgram(t, nil, "", muster, append(restore, "--at=2")...).says(t, 1, "more than one cluster")
	refused := runProgram(t, nil, "", muster, restore...)
	refused.says(t, 1, "--timeline "+filepath.Base(timeline)+" of cluster 2")
	_, choices, _ := strings.Cut(refused.stderr, "choose ")
	r := runProgram(t, nil, "", muster, append(restore, strings.Fields(choices)[:2]...)...)
	if !strings.Contains(r.stdout, "production") {
		t.Errorf("the first choice does not restore production: %s", r.stderr)
	}
}
