package members

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// awaitAdvice waits until doctor prints a command that contains start, and returns that command.
func awaitAdvice(t *testing.T, sh *paste.Shell, start string, placeholders ...string) string {
	t.Helper()
	var report string
	harness.Eventually(t, "doctor advises "+start, func() bool {
		report, _ = sh.Try(t, "muster ctl doctor")
		return strings.Contains(report, start)
	})
	return paste.Command(t, report, start, placeholders...)
}

// shellFor returns a shell whose commands reach a member that needs no credentials.
func shellFor(t *testing.T, m *harness.Member) *paste.Shell {
	t.Helper()
	sh := paste.NewShell(t, harness.Muster)
	sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + m.Client}
	return sh
}

func TestDeadLettersAreReplayedAsAdvisedWhateverTheQueuesName(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	sh := shellFor(t, m)
	queue := m.Client + "/v1/queues/-1%20it's%60"
	harness.MustRequest(t, "", "POST", queue+"/items", "hello")
	var item struct{ ID, Lease json.RawMessage }
	if err := json.Unmarshal([]byte(harness.MustRequest(t, "", "POST", queue+"/claim?wait=0", "")), &item); err != nil {
		t.Fatal(err)
	}
	nack := fmt.Sprintf("/items/%s/nack?max_attempts=1&lease=%s", item.ID, item.Lease)
	harness.MustRequest(t, "", "POST", queue+strings.ReplaceAll(nack, `"`, ""), "")

	harness.WantText(t, sh.Run(t, awaitAdvice(t, sh, "muster ctl queue dead")), "hello")
	sh.Run(t, awaitAdvice(t, sh, "muster ctl queue replay"))
	harness.WantText(t, harness.MustRequest(t, "", "GET", queue, ""), `"dead":0`)
}

func TestTheAdviceForAFailedWorkerShowsIt(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	sh := shellFor(t, m)
	program := harness.NewMember(t, "program") // any program with a port
	program.Start(t)
	sh.Start(t, fmt.Sprintf("muster agent --endpoints %s --node-name h1 --dns-listen= --service "+
		`'{name: mailer, checks: [{tcp: "%s", interval: 1s, fall: 1}]}'`, m.Client, program.Client))
	harness.Eventually(t, "the worker is shown without --workers", func() bool {
		out, err := sh.Try(t, "muster ctl service show mailer")
		return err == nil && strings.Contains(out, "PASSING")
	})
	sh.Run(t, "muster ctl service set mailer --dns-ttl 5")
	harness.WantText(t, sh.Run(t, "muster ctl service show mailer"), "add --workers to see 1 instance")

	program.Kill()
	harness.WantText(t, sh.Run(t, awaitAdvice(t, sh, "muster ctl service show")), "h1-mailer", "CRITICAL")
}

func TestARoleThatApplySkipsIsGrantedAsAdvised(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	sh := c.Shell(t)
	out := sh.Run(t, `set -e; muster ctl role add base; muster ctl role add -- '-shop readers'
		muster ctl token create --for client --uses 5 --role base > token
		muster ctl enroll --enroll-file token --name billing --profile ./billing
		echo '{version: 1, holders: {"client:billing": [base, "-shop readers"]}, end: true}' > cluster.yaml
		muster ctl apply cluster.yaml --yes || true`)
	sh.Run(t, paste.Command(t, out, "muster ctl user grant-role"))
	harness.WantText(t, c.Ctl(t, "user", "get", "client:billing"), "-shop readers")
}
