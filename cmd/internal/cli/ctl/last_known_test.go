package ctl

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestNodesAndServicesWithoutAQuorum(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 2, "--bcrypt-cost=4")
	run := func(args ...string) (code int, stdout, stderr string) {
		out, errOut := newScreen(), newScreen()
		code = execute(t.Context(), append([]string{"--endpoints", cluster.Endpoints()[0]}, args...), strings.NewReader(""), out, errOut)
		return code, out.String(), errOut.String()
	}
	record := hostrecord.Encode(hostrecord.Host{Lost: time.Now(), Addr: "127.0.0.3", Release: "v3"})
	for _, args := range [][]string{
		{"put", hostrecord.HostKey("h"), string(record)}, {"user", "add", "root:pw"}, {"user", "grant-role", "root", "root"}, {"auth", "enable"},
	} {
		if code, _, said := run(args...); code != 0 {
			t.Fatalf("%s: %s", args, said)
		}
	}
	cluster.Kill(1)
	for deadline := time.Now().Add(testTimeout); ; {
		_, _, said := run("--user=root:pw", "--command-timeout=200ms", "service", "list")
		if strings.Contains(said, "'explain service NAME' and 'doctor'") {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("service list: %s", said)
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range []struct {
		args           string
		code           int
		stdout, stderr string
	}{
		{"node list", 0, "h, 0, 0, lost, 127.0.0.3, v3\n", "last known state"},
		{"node show h", 0, "127.0.0.3", "last known state"},
		{"node show other", exitError, "", "no quorum"},
		{"service show web", exitError, "", "'explain service web' and 'doctor'"},
	} {
		wg.Go(func() {
			code, out, said := run(strings.Fields("--user=root:pw --command-timeout=500ms " + c.args)...)
			if code != c.code || !strings.Contains(out, c.stdout) || !strings.Contains(said, c.stderr) {
				t.Errorf("%+v: got exit code %d, %q and %q", c, code, out, said)
			}
		})
	}
}
