package ecosystem

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// findConsul returns the path of Consul, from .ci/install or PATH.
func findConsul(t *testing.T) string {
	t.Helper()
	return prereq.Installed(t, "consul/bin/consul")
}

// TestConsulMigrationGuide follows the migration guide. It registers the guide's example service in
// a real Consul server and in a Muster member, and copies Consul's keys to the member. Consul's own
// client must then export the same file from both.
func TestConsulMigrationGuide(t *testing.T) {
	slot.Parallel(t)
	const page = "operate/from-consul.md"
	prereq.Namespaces(t)
	prereq.Programs(t, "dig", "jq", "python3")
	path, dir := findConsul(t), t.TempDir()
	for _, link := range [][2]string{{path, "consul"}, {muster, "muster"}} {
		if err := os.Symlink(link[0], filepath.Join(dir, link[1])); err != nil {
			t.Fatal(err)
		}
	}
	write(t, dir, "web.json", codeBlockIn(t, page, "json"))
	write(t, dir, "registrar.yaml", codeBlockIn(t, page, "yaml"))
	write(t, dir, "copy", codeBlockIn(t, page, "sh"))
	write(t, dir, "healthz", "well\n")
	cmd := exec.CommandContext(t.Context(), "unshare", "-rn", "--kill-child", "--pid", "--fork", "bash", "-c", `export PATH=$PWD:$PATH
ip link set lo up; ip address add 10.0.0.7/32 dev lo
python3 -m http.server --bind 10.0.0.7 8080 > http.log 2>&1 &
consul agent -dev -config-file web.json -hcl 'disable_update_check = true' > consul.log 2>&1 &
muster server --dns-zone consul --dns-listen 127.0.0.1:8601 > server.log 2>&1 &
muster registrar --config registrar.yaml > registrar.log 2>&1 &
muster agent --data-dir agent --node-name h1 --consul-listen 127.0.0.1:8501 > agent.log 2>&1 &
for port in 8600 8601; do
  for i in $(seq 200); do dig @127.0.0.1 -p $port +short +tries=1 v2.web.service.consul | grep 10.0.0.7 && break; sleep 0.1; done
done
consul kv put app/greeting hello; printf 'a\n\001\377\n' | consul kv put 'app/with space' -; consul kv put -- -x ""
consul kv put app/folder/ ""; consul kv put -flags 18446744073709551615 'app/中文' 1; consul kv put -flags 7 flagged ""
. ./copy
for i in $(seq 200); do consul kv export -http-addr 127.0.0.1:8501 > from-muster.json && break; sleep 0.1; done
consul kv export | diff - from-muster.json && grep -c '"key"' from-muster.json
muster ctl get --print-value-only -- -x
muster ctl get app/greeting
muster ctl get --print-value-only 'app/with space' | od -An -tx1
tail -n 3 *.log >&2`)
	cmd.Dir = dir
	var log strings.Builder
	cmd.Stderr = &log
	out, err := cmd.Output()
	if want := "10.0.0.7\n10.0.0.7\n"; err != nil || !strings.HasPrefix(string(out), want) || !strings.HasSuffix(string(out), "\n6\n\napp/greeting\nhello\n 61 0a 01 ff 0a 0a\n") {
		t.Errorf("%v:\n%s\n%s", err, out, log.String())
	}
}
