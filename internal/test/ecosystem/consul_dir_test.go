package ecosystem

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Consul and the agent read the same directory, and both reload it on `consul reload`.
func TestConsulsDirectoryMeansTheSame(t *testing.T) {
	requireAll(t)
	slot.Parallel(t)
	dir := t.TempDir()
	theirs := consulPort{t: t, addr: cluster.FreeAddr(t), dir: t.TempDir()}
	write(t, dir, "consul.hcl", fmt.Sprintf(`
		node_name = "h1"
		server    = true
		bootstrap = true
		bind_addr = "127.0.0.1"
		data_dir  = "data"
		disable_update_check = true
		ports { http = %s, server = %s, serf_lan = %s, serf_wan = -1, dns = -1, grpc = -1 }`, theirs.port(), freePort(t), freePort(t)))
	write(t, dir, "comments.hcl", `# ui = true`)
	write(t, dir, "db.json", `{"log_level": "info", "service": {"name": "db", "port": 5432, "meta": [{"role": "main"}]}}`)
	write(t, dir, "web.hcl", `
		services {
		  name = "web"
		  id   = "Web_1"
		  port = 80
		  tags = ["b"]
		  tags = ["a"]
		  meta = { v = "${1}" }
		  weights { passing = 5, warning = 2 }
		  checks = [{ id = "beat", ttl = "1h", status = "passing" }]
		}
		services { name = "job" }`)
	write(t, dir, "a-checks.hcl", `
		checks { id = "late", name = "Late", service_id = "db", ttl = "1h", status = "warning" }
		checks { id = "disk", name = "Disk", ttl = "1h", status = "passing" }`)
	launch(t, theirs.dir, nil, findConsul(t), "agent", "-config-dir", dir)
	both := []consulPort{theirs, startConsulPort(t, startEndpoint(t, ""), "", "--services-dir", dir)}
	for _, c := range both {
		for _, line := range []string{
			`GET agent/service/Web_1 => 200 "Tags":\["b","a"\]`,
			`GET agent/service/Web_1 => 200 "v":"\$\{1\}"`,
			`GET agent/service/Web_1 => 200 "Passing":5,"Warning":2`,
			`GET agent/service/db => 200 "role":"main"`,
			`GET agent/service/job => 200`,
			`GET health/checks/web => 200 "CheckID":"beat"[^}]*"Status":"passing"`,
			`GET health/checks/db => 200 "CheckID":"late","Name":"Late","Status":"warning"`,
			`GET health/service/web => 200 "CheckID":"disk","Name":"Disk","Status":"passing"`,
			`PUT agent/check/fail/disk => 200`,
			`GET health/service/web?passing => 200 ^\[\]`,
		} {
			c.expect(line)
		}
	}
	write(t, dir, "web.hcl", `# services { name = "web" }`)
	for _, c := range both {
		if out, err := exec.CommandContext(t.Context(), findConsul(t), "reload", "-http-addr", c.addr).CombinedOutput(); err != nil {
			t.Fatalf("consul reload: %v: %s", err, out)
		}
		c.expect("GET agent/service/Web_1 => 404")
	}
}
