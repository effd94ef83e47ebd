package ecosystem

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// nomadConfig keeps Nomad from contacting HashiCorp and the clouds' metadata addresses. Nomad logs
// each comparison of its services with Consul's at the level TRACE.
const nomadConfig = `
log_level            = "TRACE"
disable_update_check = true
client {
  cpu_total_compute = 1000
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist"     = "raw_exec"
  }
}
`

// nomadJob has a service with only defaults, and one with every field that Nomad compares.
const nomadJob = `
job "shop" {
  group "shop" {
    network {
      port "http" {}
    }
    update {
      min_healthy_time = "1s"
    }
    service {
      name = "plain"
    }
    service {
      name                = "shop"
      port                = "http"
      tags                = ["z", "a", "traefik.http.routers.shop.rule=PathPrefix(${format("%0300d", 0)})"]
      enable_tag_override = true
      meta { owner = "sales" }
      tagged_addresses { public = "192.0.2.7" }
      weights {
        passing = 2
        warning = 5
      }
      check {
        name     = "Home page"
        type     = "http"
        path     = "/"
        interval = "1s"
        timeout  = "5s"
      }
      check {
        type     = "script"
        task     = "web"
        command  = "/bin/echo"
        args     = ["well"]
        interval = "1s"
        timeout  = "5s"
      }
    }
    task "web" {
      driver = "raw_exec"
      config {
        command = "/usr/bin/python3"
        args    = ["-m", "http.server", "--bind", "127.0.0.1", "${NOMAD_PORT_http}"]
      }
      resources {
        cpu    = 50
        memory = 128
      }
    }
  }
}
`

// nomadScript deploys the job, which succeeds only if Nomad finds its checks passing. It restarts
// the agent, and waits for two periodic comparisons, so that one of them has certainly finished.
const nomadScript = `export PATH=$PWD:$PATH HOME=$PWD XDG_CONFIG_HOME=$PWD/config
trap 'tail -n 15 *.log >&2; grep ERROR nomad.log >&2' EXIT
await() { for i in $(seq 600); do eval "$1" > /dev/null 2>&1 && return; sleep 0.2; done; echo "timed out: $1"; exit 1; }
start() {
  muster agent $AGENT_FLAGS --data-dir agent --node-name h1 --node-addr 127.0.0.1 \
    --consul-listen 127.0.0.1:8500 >> agent.log 2>&1 &
  agent=$!
  await "curl -sf $api/catalog/services"
}
api=127.0.0.1:8500/v1
ip link set lo up
mount -t tmpfs none /sys/fs/cgroup || exit 1 # or Nomad would leave control groups on the host
mount -t tmpfs none /run || exit 1 # or it would connect to the host's Docker
muster server $SERVER_FLAGS > server.log 2>&1 &
await "muster ctl role list"
eval "$SET_UP" > set-up.log
start
nomad agent -dev -config nomad.hcl > nomad.log 2>&1 &
await 'nomad node status | grep ready'
timeout 60 nomad job run job.hcl > job.log 2>&1 || exit 1
await "curl -s '$api/health/service/shop?passing' | grep '\"Output\":\"well'"
kill -9 $agent; wait $agent; start
from=$(wc -l < nomad.log)
recent() { tail -n +$((from + 1)) nomad.log; }
await '[ $(recent | grep -c "execute sync: reason=periodic") -ge 2 ]'
grep 'registrations different' nomad.log
recent | grep 'sync complete'
nomad job stop -purge shop >> job.log 2>&1
await "curl -s $api/catalog/service/shop | grep -Fx '[]'"
echo stopped`

// Nomad compares its registrations with the agent's every 30 seconds, and registers those that
// differ again.
func TestNomadRegistersItsServicesOnce(t *testing.T) {
	requireAll(t)
	slot.Parallel(t)
	inOpenAndSecureScripts(t, runNomad)
}

func runNomad(t *testing.T, env ...string) {
	prereq.Namespaces(t)
	prereq.Programs(t, "curl", "python3")
	nomad := prereq.Installed(t, "nomad/bin/nomad")
	dir := t.TempDir()
	for name, path := range map[string]string{"nomad": nomad, "muster": muster} {
		if err := os.Symlink(path, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	write(t, dir, "nomad.hcl", nomadConfig)
	write(t, dir, "job.hcl", nomadJob)
	// As root, Nomad would give its directories to a user that the namespace does not have.
	cmd := exec.CommandContext(t.Context(), "unshare", "--map-user=1000", "--map-group=1000", "--keep-caps",
		"--net", "--kill-child", "--pid", "--fork", "--mount-proc", "bash", "-c", nomadScript)
	cmd.Dir, cmd.Env = dir, slices.Concat(os.Environ(), env, []string{"TMPDIR=" + dir})
	var log strings.Builder
	cmd.Stderr = &log
	if out, err := cmd.Output(); err != nil || string(out) != "stopped\n" {
		t.Errorf("%v:\n%s\n%s", err, out, log.String())
	}
}
