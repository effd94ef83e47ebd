package ecosystem

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/sdk/mustertest"
)

// Patroni uses Consul's sessions here, as a user who may write only its own keys and its service.
func TestPatroniFailsOverThroughConsulsAPI(t *testing.T) {
	requireAll(t)
	members := mustertest.Start(t, 3, "--bcrypt-cost=4")
	endpoints := strings.Join(members.Endpoints(), ",")
	for _, args := range []string{
		"user add root:secret", "user grant-role root root", "user add pg:secret", "role add pg", "user grant-role pg pg",
		"role grant-permission pg readwrite --prefix service/", "role grant-permission pg read --prefix /muster/v1/",
		"role grant-permission pg readwrite --prefix /muster/v1/inst/default/tests/",
		"role grant-permission pg readwrite --prefix /muster/v1/health/default/tests/", "auth enable",
	} {
		cmd := exec.CommandContext(t.Context(), muster, append([]string{"ctl", "--endpoints", endpoints}, strings.Fields(args)...)...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("muster ctl %s: %v\n%s", args, err, out)
		}
	}
	start := func(name string) (*database, consulPort) {
		agent := startConsulPort(t, testEndpoint{addr: endpoints}, "", "--node-name", name, "--user", "root:secret",
			"--default-user", "pg", "--default-password-file", write(t, t.TempDir(), "password", "secret"))
		return startDatabaseOn(t, name, fmt.Sprintf("consul: {host: %q, token: 'pg:secret', register_service: true}", agent.addr)), agent
	}
	first, firstAgent := start("first")
	first.awaitRole(t, "primary")
	first.query(t, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)", "")
	second, secondAgent := start("second")
	second.awaitRole(t, "replica")

	out, err := exec.CommandContext(t.Context(), prereq.Program(t, "patronictl"), "-c", first.config, "switchover",
		"--master", "first", "--candidate", "second", "--force", "tests").CombinedOutput()
	if err != nil {
		t.Fatalf("switchover: %v\n%s", err, out)
	}
	second.awaitRole(t, "primary")
	first.awaitRole(t, "replica")
	firstAgent.expect(`GET health/service/tests?passing&tag=master => 200 "ID":"tests/second"`)
	second.query(t, "INSERT INTO t VALUES (2)", "")
	eventually(t, "the replica has caught up with the primary", func() bool { return first.runSQL("SELECT count(*) FROM t") == "2" })

	// The primary's host fails together with a member. Only the session's expiry frees the lock.
	members.Kill(0)
	second.kill()
	secondAgent.process.Kill()
	first.awaitRole(t, "primary")
	first.query(t, "INSERT INTO t VALUES (3)", "")
	first.query(t, "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t", "1 2 3")
	firstAgent.expect(`GET kv/service/tests/leader?raw => 200 ^first$`)
	firstAgent.expect(`GET health/service/tests?passing&tag=master => 200 "ID":"tests/first"`)
}
