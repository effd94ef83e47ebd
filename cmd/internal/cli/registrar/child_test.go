package registrar

import (
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

// reportingWorker is shell code for a child process that reports its first signal and exits.
const reportingWorker = `(trap 'echo worker got hup; exit' HUP; trap 'echo worker got usr1; exit' USR1
	echo worker runs; for i in $(seq 1200); do sleep 0.05; done) & `

func TestOnlyAReloadSparesTheWorkers(t *testing.T) {
	slot.Parallel(t)
	const server = "trap 'echo reloaded' HUP; " + reportingWorker + "while :; do sleep 0.05; done"
	p := launch(t, "registrar", wrap(nil, server)...)
	p.await(t, "worker runs")

	p.signal(t, syscall.SIGHUP)
	p.await(t, "reloaded")
	p.signal(t, syscall.SIGUSR1)
	if line := p.await(t, "worker got"); !strings.HasSuffix(line, "usr1") {
		t.Errorf("%s, want usr1", line)
	}
}

func TestAScriptThatDiesOfSIGHUPLeavesNoProgramBehind(t *testing.T) {
	slot.Parallel(t)
	for _, trap := range []string{"", "trap 'exit 1' HUP; "} {
		p := launch(t, "registrar", wrap(nil, trap+reportingWorker+"wait")...)
		p.await(t, "worker runs")

		p.signal(t, syscall.SIGHUP)
		p.await(t, "worker got hup")
	}
}

func TestAStopAfterAReloadLetsTheWorkersFinish(t *testing.T) {
	slot.Parallel(t)
	// The worker outlives the sidecar, whose process ID is $PPID.
	const worker = `(trap '' TERM; trap 'echo worker got hup; exit' HUP; echo worker runs
		while kill -0 $PPID; do sleep 0.05; done; echo worker got nothing) & `
	p := launch(t, "registrar", wrap(nil, "trap 'echo reloaded' HUP; "+worker+"while :; do sleep 0.05; done")...)
	p.await(t, "worker runs")

	p.signal(t, syscall.SIGHUP)
	p.await(t, "reloaded")
	p.signal(t, syscall.SIGTERM)
	p.await(t, "draining")
	p.signal(t, syscall.SIGTERM)
	if line := p.await(t, "worker got"); !strings.HasSuffix(line, "nothing") {
		t.Errorf("%s, want nothing", line)
	}
}
