package ecosystem

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHAProxyFindsAllInstancesOverUDP(t *testing.T) {
	slot.Parallel(t)
	const instances = 30
	path := prereq.Program(t, "haproxy")
	register, port := startRegistry(t)
	for i := 1; i <= instances; i++ {
		register("orders", fmt.Sprint("orders-", i), fmt.Sprint("127.0.0.", i))
	}

	text := snippet(t, "HAProxy", "127.0.0.1:8600", port)
	text = strings.NewReplacer(":8000", ":"+freePort(t), "web", "orders").Replace(text)
	dir, out := t.TempDir(), program.NewOutput()
	p, err := program.Start(out, dir, nil, path, "-db", "-n", "100", "-f", write(t, dir, "haproxy.cfg", text))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("output of HAProxy:\n%s", program.Tail(out.String()))
		}
	})
	waitUntil(t, startTimeout, "HAProxy has all instances", func() bool {
		return strings.Count(out.String(), "is UP/READY") >= instances
	})
	if strings.Contains(out.String(), "going DOWN") {
		t.Error("HAProxy removed a healthy instance")
	}
}
