package ecosystem

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// vaultServer is a Vault server that stores its data through Consul's API.
type vaultServer struct {
	t         *testing.T
	addr, dir string
	process   *program.Process
}

func startVault(t *testing.T, c consulPort) vaultServer {
	v := vaultServer{t: t, addr: cluster.FreeAddr(t), dir: t.TempDir()}
	v.process = launch(t, v.dir, []string{"HOME=" + v.dir}, prereq.Installed(t, "vault/bin/vault"),
		"server", "-config", write(t, v.dir, "vault.hcl", fmt.Sprintf(`
disable_mlock = true
api_addr      = "http://%[1]s"
cluster_addr  = "https://%[2]s"
listener "tcp" {
  address         = %[1]q
  cluster_address = %[2]q
  tls_disable     = true
}
storage "consul" {
  address     = %[3]q
  session_ttl = "10s"
}`, v.addr, cluster.FreeAddr(t), c.addr)))
	v.await(`"sealed":true`)
	return v
}

// await waits until the server's health report contains text. After a crash, that takes twice the
// session's TTL and a lock delay of 15 s.
func (v vaultServer) await(text string) {
	v.t.Helper()
	cluster.Eventually(v.t, 2*time.Minute, 100*time.Millisecond, "Vault reports "+text, func() bool {
		return strings.Contains(fetch(v.t, "http://"+v.addr+"/v1/sys/health"), text)
	})
}

func (v vaultServer) run(token string, args ...string) string {
	v.t.Helper()
	cmd := exec.CommandContext(v.t.Context(), prereq.Installed(v.t, "vault/bin/vault"), args...)
	cmd.Env = []string{"HOME=" + v.dir, "VAULT_ADDR=http://" + v.addr, "VAULT_TOKEN=" + token}
	out, err := cmd.CombinedOutput()
	if err != nil {
		v.t.Fatalf("vault %v: %v\n%s", args, err, out)
	}
	return string(out)
}

// TestVaultStorageWithTakeover kills the active one of two Vault servers. The other must take over,
// serve the secrets, and register itself as active.
func TestVaultStorageWithTakeover(t *testing.T) {
	requireAll(t)
	onBothAgents(t, func(t *testing.T, c consulPort) {
		first, second := startVault(t, c), startVault(t, c)
		var keys struct {
			Unseal []string `json:"unseal_keys_b64"`
			Root   string   `json:"root_token"`
		}
		if err := json.Unmarshal([]byte(first.run("", "operator", "init", "-key-shares=1", "-key-threshold=1", "-format=json")), &keys); err != nil {
			t.Fatal(err)
		}
		first.run("", "operator", "unseal", keys.Unseal[0])
		first.await(`"standby":false`)
		second.run("", "operator", "unseal", keys.Unseal[0])
		first.run(keys.Root, "secrets", "enable", "kv")
		first.run(keys.Root, "write", "kv/kept", "value=before")
		first.run(keys.Root, "write", "kv/deleted", "value=before")
		first.run(keys.Root, "delete", "kv/deleted")
		second.await(`"sealed":false,"standby":true`)
		c.expect("GET health/service/vault?passing&tag=standby => 200 " + second.addr)

		first.process.Kill()
		second.await(`"standby":false`)
		second.run(keys.Root, "write", "kv/new", "value=after")
		if got := second.run(keys.Root, "read", "-field=value", "kv/kept"); got != "before" {
			t.Errorf("the secret is %q after the takeover", got)
		}
		if got := strings.Join(strings.Fields(second.run(keys.Root, "list", "-format=yaml", "kv")), " "); got != "- kept - new" {
			t.Errorf("the secrets are %q", got)
		}
		c.expect("GET health/service/vault?passing&tag=active => 200 " + second.addr)
	})
}
