package agent

import (
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDrainAndMaintenanceTakeAHostOutAndSIGTERMDoesNot(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "drain: {delay: 300ms}\nlease-ttl: 1h", service("web", "10.0.0.1"))
	h.awaitAddresses("web", "10.0.0.1")
	contains(t, run("", "agent", "--config", h.file()), "another agent or a member is using")
	h.stop()
	contains(t, ctl(t, c, "service show web"), "PASSING")
	contains(t, h.agent("status", "--timeout=100ms"), "didn't answer", "exit status 1")
	h.start()

	contains(t, h.agent("maintenance", "on", "--reason", "new kernel"), "h: maintenance until", "new kernel")
	h.reboot()
	h.awaitAddresses("web", "")
	contains(t, h.agent("status"), "h-web: maintenance until")
	equal(t, "maintenance off", h.agent("maintenance", "off"), "h: not in maintenance")
	h.awaitAddresses("web", "10.0.0.1")

	equal(t, "drain", h.agent("drain"), "draining")
	h.awaitAddresses("web", "")
	contains(t, h.agent("status", "--ready", "-w", "json"), `"ready":false`, "exit status 1")
	equal(t, "cancel", h.agent("drain", "--cancel"), "drain cancelled")
	h.awaitAddresses("web", "10.0.0.1")
	began := time.Now()
	equal(t, "drain --wait", h.agent("drain", "--wait"), "drained")
	if time.Since(began) < 300*time.Millisecond {
		t.Error("drain --wait returned before drain.delay")
	}
	contains(t, ctl(t, c, "service show web"), "DRAINING")
	h.stop()
	equal(t, "instances", ctl(t, c, "get --prefix /muster/v1/inst/"), "")
	h.powerOff()
	contains(t, h.agent("status"), "no agent answers", "exit status 1")
}

func TestARefusedReloadChangesNothing(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "", service("web", "10.0.0.1"))
	for text, want := range map[string]string{
		"":                            "names no services",
		"services: []\ndns-ttl: 9s":   "cannot change dns-ttl",
		"services: []\ndns-tll: 9s":   "unknown setting",
		"services: [{name: web, x:}]": "services[0]",
	} {
		must.Do(t, os.WriteFile(h.file(), []byte(h.base+text), 0o600))
		contains(t, h.agent("reload"), want, "exit status 1")
		contains(t, h.agent("status"), want)
	}
	h.awaitAddresses("web", "10.0.0.1")
	h.configure("{name: job, addr: 10.0.0.1, ports: {http: 80}, checks: [{ttl: 1h}]}")
	must.Do(t, h.cmd.Process.Signal(syscall.SIGHUP))
	h.awaitAddresses("web", "")
	contains(t, h.agent("checks"), "default/job/h-job/ttl  CRITICAL")
}

func TestSinglePartCommandsListenOnlyForTheirPartAndWriteNoFiles(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	p, err := program.Start(program.NewOutput(), dir, []string{"HOME=" + dir, "MUSTER_DATA_DIR=" + dir, "MUSTER_HTTP_LISTEN=127.0.0.1:0"}, muster,
		"dns", "--endpoints=unix://absent", "--listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0")
	must.Do(t, err)
	defer p.Kill()
	must.Do(t, p.AwaitLine(t.Context(), "agent is ready"))
	found := regexp.MustCompile(`for=\S+ address=(\S+)`).FindAllStringSubmatch(p.Log(), -1)
	if files, _ := os.ReadDir(dir); len(found) != 2 || len(files) > 0 {
		t.Fatalf("listeners %v, files %v", found, files)
	}
	equal(t, "DNS", resolve(found[0][1], "web").text, "SERVFAIL")
	equal(t, "/livez", strings.TrimSpace(call("GET", found[1][1], "/livez", "")), "200 ok")
	contains(t, call("GET", found[1][1], "/readyz", ""), "503 the service index is not synced yet")
	contains(t, call("GET", found[1][1], "/metrics", ""), "muster_dns_responses_total")
}
