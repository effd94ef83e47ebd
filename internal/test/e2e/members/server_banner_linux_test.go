package e2e

import (
	"encoding/json"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

func greetingFlags(t *testing.T, more ...string) []string {
	return append([]string{
		"server", "--listen-client-urls=http://" + freePort(t), "--listen-peer-urls=http://" + freePort(t),
		"--dns-listen=" + freePort(t),
	}, more...)
}

func TestAMemberGreetsWithAddressesAndACommandThatWork(t *testing.T) {
	t.Parallel()
	r := startOnTerminal(t, nil, nil, greetingFlags(t)...)
	r.await(t, "Ctrl-C")
	if screen := r.screen(); strings.Contains(screen, "starting a member") {
		t.Errorf("the log drowns the greeting:\n%s", screen)
	}

	r.await(t, cluster.ReadyLine)
	r.await(t, `Data +default\.muster`)
	mustRequest(t, "", "GET", r.await(t, `Console +http://(\S+)`)[1], "")
	awaitAddresses(t, r.await(t, `DNS +(\S+)`)[1], "unknown.svc.muster.internal")
	next := strings.Fields(r.await(t, `muster (ctl .*)`)[1])
	if got := runProgram(t, nil, "", muster, next...); got.stdout != "OK\n" {
		t.Errorf("muster %q: %+v", next, got)
	}
}

func TestTheGreetingKeepsALogThatSomeoneMayNeed(t *testing.T) {
	t.Parallel()
	const logLine = `"msg":"starting a member"`

	t.Run("redirected", func(t *testing.T) {
		log := program.NewOutput()
		startOnTerminal(t, nil, log, greetingFlags(t)...).await(t, "Ctrl-C")
		eventually(t, "the log has its first line", func() bool { return strings.Contains(log.String(), logLine) })
	})
	t.Run("chosen level", func(t *testing.T) {
		startOnTerminal(t, []string{"MUSTER_LOG_LEVEL=info"}, nil, greetingFlags(t)...).await(t, logLine)
	})
	t.Run("TLS", func(t *testing.T) {
		flags := greetingFlags(t, "--auto-tls")
		flags[1] = strings.Replace(flags[1], "http:", "https:", 1)
		startOnTerminal(t, nil, nil, flags...).await(t, "(?s)"+logLine+".*doctor")
	})
	t.Run("no terminal", func(t *testing.T) {
		p := start(t, program.NewOutput(), t.TempDir(), nil, muster, greetingFlags(t)...)
		p.Await(t, waitTimeout, "serving the web console")
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, waitTimeout)
		for line := range strings.Lines(p.Log()) {
			if !json.Valid([]byte(line)) {
				t.Errorf("the output has a line that is not JSON: %q", line)
			}
		}
	})
}
