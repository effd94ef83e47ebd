package members

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func greetingFlags(t *testing.T, more ...string) []string {
	return append([]string{
		"server", "--listen-client-urls=http://" + harness.FreePort(t),
		"--listen-peer-urls=http://" + harness.FreePort(t),
		"--dns-listen=" + harness.FreePort(t),
	}, more...)
}

func TestAMemberGreetsWithAddressesAndACommandThatWork(t *testing.T) {
	slot.Parallel(t)
	r := harness.StartOnTerminal(t, nil, nil, greetingFlags(t)...)
	r.Await(t, "Ctrl-C")
	if screen := r.Screen(); strings.Contains(screen, "starting a member") {
		t.Errorf("the log drowns the greeting:\n%s", screen)
	}

	r.Await(t, cluster.ReadyLine)
	r.Await(t, `Data +default\.muster`)
	harness.MustRequest(t, "", "GET", r.Await(t, `Console +http://(\S+)`)[1], "")
	harness.AwaitAddresses(t, r.Await(t, `DNS +(\S+)`)[1], "unknown.svc.muster.internal")
	next := strings.Fields(r.Await(t, `muster (ctl .*)`)[1])
	if got := harness.RunProgram(t, nil, "", harness.Muster, next...); got.Stdout != "OK\n" {
		t.Errorf("muster %q: %+v", next, got)
	}
}

func TestTheGreetingKeepsALogThatSomeoneMayNeed(t *testing.T) {
	slot.Parallel(t)
	const logLine = `"msg":"starting a member"`

	t.Run("redirected", func(t *testing.T) {
		log := program.NewOutput()
		harness.StartOnTerminal(t, nil, log, greetingFlags(t)...).Await(t, "Ctrl-C")
		harness.Eventually(t, "the log has its first line", func() bool {
			return strings.Contains(log.String(), logLine)
		})
	})
	t.Run("chosen level", func(t *testing.T) {
		harness.StartOnTerminal(t, []string{"MUSTER_LOG_LEVEL=info"}, nil, greetingFlags(t)...).Await(t, logLine)
	})
	t.Run("TLS", func(t *testing.T) {
		flags := greetingFlags(t, "--auto-tls")
		flags[1] = strings.Replace(flags[1], "http:", "https:", 1)
		harness.StartOnTerminal(t, nil, nil, flags...).Await(t, "(?s)"+logLine+".*doctor")
	})
	t.Run("no terminal", func(t *testing.T) {
		p := harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, greetingFlags(t)...)
		p.Await(t, harness.WaitTimeout, "serving the web console")
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, harness.WaitTimeout)
		for line := range strings.Lines(p.Log()) {
			if !json.Valid([]byte(line)) {
				t.Errorf("the output has a line that is not JSON: %q", line)
			}
		}
	})
}
