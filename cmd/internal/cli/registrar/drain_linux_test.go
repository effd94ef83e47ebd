package registrar

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTheWaitForADNSTTLIsLimited(t *testing.T) {
	for expiry, want := range map[time.Duration]time.Duration{0: 2, 16: 16, 301: 30} {
		if got := ttlWait(runDrainDelay, expiry*time.Second, false); got != want*time.Second {
			t.Errorf("for %d s, got %v, want %d s", expiry, got, want)
		}
	}
}

func TestTheDrainWaitsForADNSTTLThatTheServiceHasSet(t *testing.T) {
	slot.Parallel(t)
	const container = "unshare -rpf --mount-proc --kill-child "
	for name, c := range map[string]struct {
		prefix, flags string
		waits, warns  bool
	}{
		"host":             {waits: true},
		"an explicit flag": {flags: "--drain-delay=2s"},
		"PID 1":            {prefix: container, warns: true},
		"under an init":    {prefix: container + "timeout 600", warns: true},
		"supervisord":      {prefix: "env SUPERVISOR_ENABLED=1", warns: true},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			prereq.Programs(t, "timeout")
			if strings.HasPrefix(c.prefix, container) {
				prereq.Namespaces(t)
			}
			s := startServer(t)
			w := watch(t, s)
			policy := registry.Service{NS: "default", Name: "web", DNSTTL: 3}
			if err := registry.New(registry.Config{Store: w.client}).PutService(t.Context(), policy); err != nil {
				t.Fatal(err)
			}

			// The command stops its sidecar when its input ends, because only it knows that process's ID.
			args := append(strings.Fields(c.prefix), os.Args[0])
			args = append(args, webArgs(s, strings.Fields(nominal+" "+c.flags)...)...)
			args = append(args, "--", "sh", "-c", "read _; kill $PPID; exec sleep 600")
			cmd := exec.Command(args[0], args[1:]...)
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			input, err := cmd.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			p := start(t, "registrar", cmd)
			w.await(t, "h1-web=PASSING", waitTimeout)

			began := time.Now()
			input.Close()
			p.end(t)
			if took := time.Since(began); c.waits && took < 4*time.Second {
				t.Errorf("the stop took %v, want the TTL and a second", took)
			}
			waits, warns := p.printed("waiting for the service's DNS TTL"), p.printed("will outlast the drain")
			if waits != c.waits || warns != c.warns {
				t.Errorf("waits: %t, warns: %t; want %t and %t", waits, warns, c.waits, c.warns)
			}
		})
	}
}
