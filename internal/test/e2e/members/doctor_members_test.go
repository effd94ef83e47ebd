package members

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// addUnstartedVoter adds a second voter to a cluster of one, as etcdctl may, and returns doctor's
// report.
func addUnstartedVoter(t *testing.T, sh *paste.Shell, peerURL string) (report string) {
	t.Helper()
	sh.Run(t, "muster ctl put greeting hello")
	sh.Run(t, `ln -s "$(command -v muster)" etcdctl`)
	harness.WantText(t, sh.Run(t, "./etcdctl member add second --peer-urls "+peerURL), "Warning: writes have stopped")
	report = harness.AwaitPrinted(t, sh, "muster ctl doctor", "has never been started")
	if strings.Contains(report, "member remove") {
		t.Errorf("doctor advises a removal without a quorum:\n%s", report)
	}
	return report
}

func requireGreetingAndWrites(t *testing.T, sh *paste.Shell) {
	t.Helper()
	harness.AwaitPrinted(t, sh, "muster ctl put other value", "OK")
	harness.WantText(t, sh.Run(t, "muster ctl get greeting"), "hello")
}

func TestDoctorsAdviceForAnUnstartedVoterRestoresTheQuorum(t *testing.T) {
	slot.Parallel(t)
	stage := func(t *testing.T) (*harness.Member, *paste.Shell, string) {
		t.Helper()
		slot.Parallel(t)
		m, sh := harness.StartCluster(t, 1).Members[0], paste.NewShell(t, harness.Muster)
		sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + m.Client}
		out := sh.Run(t, "muster ctl member add learner --learner --peer-urls http://"+harness.FreePort(t))
		if strings.Contains(out, "Warning") {
			t.Errorf("a learner stops no writes:\n%s", out)
		}
		sh.Run(t, paste.Command(t, sh.Run(t, "muster ctl doctor || true"), "muster ctl member remove"))
		return m, sh, addUnstartedVoter(t, sh, "http://"+harness.FreePort(t))
	}

	t.Run("start", func(t *testing.T) {
		_, sh, report := stage(t)
		own := append([]string{"--dns-listen=", "--listen-client-urls=http://" + harness.FreePort(t)},
			cluster.FastElections...)
		command := paste.Command(t, report, "muster server", "NAME", "second", "NEW-DIR", "data")
		sh.Start(t, command+" "+strings.Join(own, " "))
		requireGreetingAndWrites(t, sh)
	})

	t.Run("recover", func(t *testing.T) {
		m, sh, report := stage(t)
		m.Stop(t)
		sh.Run(t, paste.Command(t, report, "cluster recover --data-dir", "DIR", m.Dir))
		m.Start(t)
		requireGreetingAndWrites(t, sh)
	})

	t.Run("secure", func(t *testing.T) {
		slot.Parallel(t)
		c := harness.StartManaged(t, 1)
		first, second, sh := c.Members[0], c.NewMember(t), c.AdminShell(t)
		report := addUnstartedVoter(t, sh, second.URL(second.Peer))

		first.Stop(t)
		sh.Run(t, paste.Command(t, report, "cluster recover --data-dir", "DIR", first.Dir))
		c.Launch(t, first, append(harness.ListenFlags(first), "--init="+first.Client)...)
		requireGreetingAndWrites(t, sh)

		sh.Run(t, paste.Command(t, report, "muster ctl token create")+" > token")
		c.Launch(t, second, append(harness.ListenFlags(second), "--enroll-file="+sh.Dir+"/token")...)
		second.AwaitReady(t)
	})
}

func TestDoctorTellsAnUnstartedLearnerOfASecureClusterToEnroll(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, sh := c.NewMember(t), c.AdminShell(t)
	sh.Run(t, "muster ctl member add second --learner --peer-urls "+m.URL(m.Peer))
	report := harness.AwaitPrinted(t, sh, "muster ctl doctor", "has never been started")

	sh.Run(t, paste.Command(t, report, "muster ctl token create", "NAME", "second")+" > token")
	server := paste.Command(t, report, "muster server", "FILE", "token", "NEW-DIR", "data", "NAME", "second")
	sh.Start(t, server+" --dns-listen= "+strings.Join(slices.Concat(harness.ListenFlags(m)[1:], cluster.FastElections),
		" "))
	harness.AwaitPrinted(t, sh, "muster ctl doctor", "All is well: 2 members")
}

func TestCtlTellsTheOnlyAdministratorHowToReplaceALostProfile(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m, sh := c.Members[0], c.AdminShell(t)
	sh.Run(t, "muster ctl put greeting hello")
	if err := os.RemoveAll(c.Profile("default")); err != nil {
		t.Fatal(err)
	}

	const flag = "--new-admin-profile"
	for _, command := range []string{"get greeting", "enroll"} {
		out, _ := sh.Try(t, "muster ctl --command-timeout 1s --endpoints "+m.URL(m.Client)+" "+command)
		harness.WantText(t, out, "restart a member once with "+flag)
	}

	m.Stop(t)
	c.Launch(t, m, slices.Concat(harness.ListenFlags(m), []string{"--init=" + m.Client, flag})...)
	harness.AwaitPrinted(t, sh, "muster ctl --profile default get greeting", "hello")
	sh.Run(t, "muster ctl token create --for agent")
}
