package security

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestALinkNeedsOnlyTwoTokens(t *testing.T) {
	slot.Parallel(t)
	us, eu := harness.StartManaged(t, 1), harness.StartManaged(t, 1)
	r := us.TryCtl(t, "token", "create", "--for=link", "--dc=eu", "--writer")
	if r.Code == 0 || !strings.Contains(r.Stderr, "--own-dc") {
		t.Errorf("a writer's token in an unnamed cluster: %+v", r)
	}
	source := eu.TokenFile(t, "--for=link", "--dc=us", "--keys=/config/", "--uses=2")
	local := us.TokenFile(t, "--for=link", "--dc=eu", "--writer", "--own-dc=us", "--keys=/eu/", "--uses=2")
	first, second, metrics := t.TempDir(), t.TempDir(), harness.FreePort(t)
	launch := func(env []string, args ...string) *harness.Process {
		p := harness.Start(t, program.NewOutput(), "", env, harness.Muster,
			slices.Concat([]string{"link", "eu"}, args)...)
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("log of the link:\n%s", harness.Tail(p.Log()))
			}
		})
		return p
	}
	stop := func(p *harness.Process) {
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, harness.WaitTimeout)
	}
	replicates := func(value string) {
		t.Helper()
		eu.Ctl(t, "put", "/config/limit", value)
		harness.Eventually(t, value+" is replicated", func() bool {
			return us.Ctl(t, "get", "/eu/limit", "--print-value-only") == value+"\n"
		})
	}
	flags := []string{"--data-dir", first, "--keys=/config/=/eu/", "--name=a"}

	swapped := launch(nil, append(flags, "--enroll-file", source, "--from-enroll-file", local)...)
	swapped.Wait(t, harness.WaitTimeout)
	harness.WantText(t, swapped.Log(), "the tokens are swapped")

	active := launch(nil, append(flags, "--enroll-file", local, "--from-enroll-file", source, "--metrics-listen", metrics)...)
	replicates("1")
	harness.Eventually(t, "both replicas are current", func() bool {
		return strings.Count(us.Ctl(t, "dc", "list"), "eu, current") == 2
	})
	harness.WantText(t, us.Ctl(t, "dc", "list"), "(certificates valid until 2")
	harness.WantText(t, harness.MustRequest(t, "", "GET", metrics+"/metrics", ""), harness.ExpiryMetric("client"),
		harness.ExpiryMetric("ca"), harness.ExpiryMetric("source"), harness.ExpiryMetric("source-ca"))

	standby := launch([]string{
		"MUSTER_LINK_DATA_DIR=" + second, "MUSTER_LINK_KEYS=/config/=/eu/", "MUSTER_LINK_NAME=b",
		"MUSTER_LINK_ENROLL_FILE=" + local, "MUSTER_FROM_ENROLL_TOKEN=" + string(harness.Read(t, source)),
	})
	standby.Await(t, harness.WaitTimeout, "standing by")
	stop(active)
	replicates("2")
	stop(standby)

	us.Ctl(t, "identity", "revoke", "link:copy-eu.a")
	eu.Ctl(t, "identity", "revoke", "link:link-us.a")
	revoked := launch(nil, append(flags, "--enroll-file", local, "--from-enroll-file", source)...)
	revoked.Wait(t, harness.WaitTimeout)
	harness.WantText(t, revoked.Log(), "the local cluster refuses the link", "link:copy-eu.a was revoked")
	active = launch(nil, append(flags,
		"--enroll-file", us.TokenFile(t, "--for=link", "--dc=eu", "--writer", "--name=copy-eu.a"),
		"--from-enroll-file", eu.TokenFile(t, "--for=link", "--dc=us", "--name=link-us.a"))...)
	replicates("3")

	eu.Ctl(t, "identity", "revoke", "link:link-us.a")
	var listed string
	harness.Eventually(t, "both replicas name the revocation", func() bool {
		listed = us.Ctl(t, "dc", "list")
		return strings.Count(listed, "eu refuses the link") == 2
	})
	if strings.Count(listed, "token create --for link --name link-us.a'") != 2 || strings.Contains(listed+active.Log(), "dc admit") {
		t.Errorf("each replica must have one remedy:\n%s", listed)
	}
	stop(active)
	active = launch(nil, append(flags, "--from-enroll-file", eu.TokenFile(t, "--for=link", "--name=link-us.a"))...)
	replicates("with the inherited role")
	stop(active)

	active = launch(nil, flags...)
	replicates("4")
	harness.WantText(t, us.Ctl(t, "dc", "forget", "eu"), "identity revoke link:copy-eu.a",
		"identity revoke link:copy-eu.b")
	if state := active.Wait(t, harness.WaitTimeout); !state.Success() {
		t.Errorf("the forgotten link ended with %v", state)
	}
}
