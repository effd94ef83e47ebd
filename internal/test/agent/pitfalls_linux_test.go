package agent

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
)

var cycles = flag.Int("cycles", 1, "how often a registration is lost in each way")

func TestTheAgentNeverGivesUpRegistering(t *testing.T) {
	c := startCluster(t, 1, "--auth-token-ttl=2")
	h := newHost(t, c.Endpoints(), "h", enableAuth(t, c)+"lease-ttl: 3s", service("web", "10.0.0.1"))
	h.awaitAddresses("web", "10.0.0.1")
	key := registry.Ref{NS: "default", Svc: "web", ID: "h-web"}.InstanceKey()
	back := func() {
		t.Helper()
		eventually(t, "the stored instance", key, func() string { return ctl(t, c, "get --keys-only "+key) })
		h.awaitAddresses("web", "10.0.0.1")
	}
	for cycle := range *cycles {
		ctl(t, c, "del "+key)
		back()
		ctl(t, c, "lease revoke "+strings.Fields(ctl(t, c, "lease list"))[3])
		back()
		c.Kill(0) // killing the member also invalidates its auth tokens
		if cycle == 1 {
			<-time.After(30 * time.Second) // ten lease TTLs
		}
		c.Restart(0)
		eventually(t, "the member", "200", func() string { return call("GET", member(c), "/readyz", "")[:3] })
		ctl(t, c, "del "+key)
		back()
	}
	eventually(t, "leases", "1", func() string { return strings.Fields(ctl(t, c, "lease list"))[1] })
}

func TestOnlyADeregistrationEmptiesAService(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "lease-ttl: 5m", service("web", "10.0.0.1"))
	damaged := newHost(t, c.Endpoints(), "damaged", "")
	h.awaitAddresses("web", "10.0.0.1")
	next := follow(t, h.http, "web")
	contains(t, next(), "snapshot", "h-web")
	damaged.awaitStored("registry.copy", "h-web")
	damaged.stop()
	must.Do(t, os.Truncate(filepath.Join(damaged.dir, "data", "registry.copy"), 100))

	c.Kill(0)
	c.Restart(0)
	c.Pause(0) // simulate a slow start
	damaged.start()
	equal(t, "DNS without a copy", resolve(damaged.dns, "web").text, "SERVFAIL")
	equal(t, "HTTP without a copy", lookup(damaged.http, "web").text, "503")
	c.Resume(0)
	eventually(t, "DNS", "10.0.0.1", func() string {
		equal(t, "DNS with a copy", resolve(h.dns, "web").text, "10.0.0.1")
		got := resolve(damaged.dns, "web").text
		if got != "SERVFAIL" {
			equal(t, "the first answer", got, "10.0.0.1")
		}
		return got
	})
	h.configure(service("web", "10.0.0.2"))
	equal(t, "reload", h.agent("reload"), "reloaded")
	contains(t, next(), "change", "10.0.0.2")
	h.configure()
	equal(t, "reload", h.agent("reload"), "reloaded")
	contains(t, next(), `"removed":["h-web"]`)
	h.awaitAddresses("web", "")
}

func TestAStreamIgnoresOtherServicesAndOutlivesCompaction(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "")
	equal(t, "register", register(h.http, "quiet", "10.0.0.1"), "200")
	h.awaitAddresses("quiet", "10.0.0.1")
	next := follow(t, h.http, "quiet")
	contains(t, next(), "snapshot")
	for i := range 100 {
		equal(t, "register", register(member(c), "busy", fmt.Sprint("10.1.0.", i)), "200")
	}
	equal(t, "register", register(member(c), "quiet", "10.0.0.2"), "200")
	contains(t, next(), "change", "10.0.0.2")

	h.stop()
	equal(t, "register", register(member(c), "quiet", "10.0.0.3"), "200")
	r, err := c.Client().Put(t.Context(), "later", nil)
	must.Do(t, err)
	ctl(t, c, fmt.Sprint("compaction ", r.Header.Revision))
	h.start()
	h.awaitAddresses("quiet", "10.0.0.1 10.0.0.2 10.0.0.3")
	contains(t, follow(t, h.http, "quiet?rev=3")(), "snapshot", `"reset":true`, "10.0.0.3")
}

func TestAgentCrashKeepsDrainAndLeavesNoStaleInstances(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "lease-ttl: 1h", service("web", "10.0.0.1"), service("ghost", "10.0.0.1"))
	h.awaitAddresses("ghost", "10.0.0.1")
	ctl(t, c, "service drain web/h-web")
	h.configure(service("web", "10.0.0.1"), service("new", "10.0.0.1"))
	h.reboot()
	h.awaitAddresses("new", "10.0.0.1")
	h.awaitAddresses("ghost", "") // the agent registers before it deregisters
	equal(t, "ghosts", lookup(h.http, "ghost?status=any").text, "")
	equal(t, "drained", lookup(h.http, "web?status=draining").text, "10.0.0.1")
	h.awaitAddresses("web", "")
}
