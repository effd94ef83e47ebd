package ecosystem

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// localRoles sets up a new secure cluster so that the programs on its hosts need no credentials. They may
// use the keys that do not begin with a slash. It writes the hosts' token to the file "token".
const localRoles = `muster ctl role add apps --for app --services '*.default' &&
muster ctl role grant-permission apps readwrite --from-key 0 &&
muster ctl host-group add fleet --services '*.default' --local-role apps &&
muster ctl token create --for agent --group fleet --uses 10 > token`

// startSecure starts a member that is set up with localRoles.
func startSecure(t *testing.T) testEndpoint {
	t.Helper()
	e := testEndpoint{addr: cluster.FreeAddr(t), home: t.TempDir()}
	launch(t, e.home, e.adminEnv(), muster, "server", "--init", e.addr, "--name", "m1", "--data-dir", "data",
		"--dns-listen=", "--listen-peer-urls", "https://"+cluster.FreeAddr(t))
	eventually(t, "the administrator can connect", func() bool {
		return e.asAdmin(t, "test -e $MUSTER_ADMIN_PROFILE/client.crt && muster ctl role list").Run() == nil
	})
	e.administer(t, localRoles)
	return e
}

func (e testEndpoint) adminEnv() []string {
	config := filepath.Join(e.home, "config")
	return []string{
		"HOME=" + e.home, "XDG_CONFIG_HOME=" + config, "MUSTER_ADMIN_PROFILE=" + config + "/muster/profiles/default",
	}
}

func (e testEndpoint) asAdmin(t *testing.T, code string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `muster() { "$0" "$@"; }; `+code, muster)
	cmd.Dir, cmd.Env = e.home, e.adminEnv()
	return cmd
}

func (e testEndpoint) administer(t *testing.T, code string) string {
	t.Helper()
	out, err := e.asAdmin(t, code).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", code, err, out)
	}
	return string(out)
}

// onOpenAndSecure runs a test with a member that has no authentication and, with -all, with one from
// startSecure.
func onOpenAndSecure(t *testing.T, test func(*testing.T, testEndpoint)) {
	t.Run("muster", func(t *testing.T) { test(t, startEndpoint(t, "")) })
	t.Run("muster with local roles", func(t *testing.T) {
		requireAll(t)
		test(t, startSecure(t))
	})
}

// inOpenAndSecureScripts is like onOpenAndSecure for a script that starts its own member and agents. The
// environment has their flags, and the code to run once the member is ready.
func inOpenAndSecureScripts(t *testing.T, test func(t *testing.T, env ...string)) {
	t.Run("muster", func(t *testing.T) { test(t, "SERVER_FLAGS=", "AGENT_FLAGS=", "SET_UP=") })
	t.Run("muster with local roles", func(t *testing.T) {
		test(t, "SERVER_FLAGS=--init 127.0.0.1 --name m1", "AGENT_FLAGS=--enroll-file token", "SET_UP="+localRoles)
	})
}

func TestLocalRolesHaveNoDeadEnds(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "curl")
	member, etcd := startSecure(t), cluster.FreeAddr(t)
	c := startConsulPort(t, member, "", "--etcd-listen", etcd)

	c.expect(`PUT agent/check/register {"Name":"disk","TTL":"1h"} => 403 --prefix /muster/v1/node/`)
	const grant = "muster ctl role grant-permission ROLE readwrite --prefix /muster/v1/ovr-node/"
	c.expect("PUT agent/maintenance?enable=true => 403 '" + grant + "'")
	member.administer(t, strings.Replace(grant, "ROLE", "apps", 1))
	eventually(t, "the grant applies", func() bool {
		return member.asAdmin(t, "curl -fX PUT "+c.addr+"/v1/agent/maintenance?enable=true").Run() == nil
	})
	c.expect("GET health/node/h1 => 200 _node_maintenance")
	c.expect("PUT agent/maintenance?enable=false => 200")
	c.expect(`GET agent/checks => 200 ^\{\}`)
	member.administer(t, "muster ctl node drain h1 --maintenance")
	c.expect("PUT agent/maintenance?enable=false => 403 an operator")

	member.administer(t, "muster ctl user add bob:secret && muster ctl user grant-role bob apps")
	c.expect("PUT agent/maintenance?enable=false&token=bob:secret => 403 /muster/v1/note-node/h1")
	agentURL, memberURL := "http://"+etcd, "https://"+member.addr
	list := "curl -sS " + agentURL + "/v3/cluster/member/list -d {}"
	for code, want := range map[string]string{
		list:                    agentURL,
		list + " -u bob:secret": agentURL,
		"ETCDCTL_API=3 " + prereq.OldEtcdctl(t) + " member list --endpoints " + agentURL: agentURL,
		"XDG_CONFIG_HOME=$HOME muster ctl member list --endpoints " + agentURL:           memberURL,
	} {
		if got := member.administer(t, code); !strings.Contains(got, want) {
			t.Errorf("%s printed %s, want %s", code, got, want)
		}
	}
}

func TestPatroniSwitchesOverWithLocalRoles(t *testing.T) {
	requireAll(t)
	for _, store := range []string{"etcd3", "consul"} {
		t.Run(store, func(t *testing.T) {
			member := startSecure(t)
			start := func(name, role string) *database {
				etcd := cluster.FreeAddr(t)
				agent := startConsulPort(t, member, "", "--node-name", name, "--etcd-listen", etcd)
				d := startDatabaseOn(t, name, map[string]string{
					"etcd3":  fmt.Sprintf("etcd3: {host: %q}", etcd),
					"consul": fmt.Sprintf("consul: {host: %q, register_service: true}", agent.addr),
				}[store])
				d.awaitRole(t, role)
				return d
			}
			member.administer(t, "muster ctl role grant-permission apps readwrite --prefix /service/")
			first := start("first", "primary")
			first.query(t, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)", "")
			second := start("second", "replica")

			member.administer(t, fmt.Sprintf("%s -c %s switchover --master first --candidate second --force tests",
				prereq.Program(t, "patronictl"), first.config))
			second.awaitRole(t, "primary")
			second.query(t, "INSERT INTO t VALUES (2)", "")
			eventually(t, "the replica has caught up",
				func() bool { return first.runSQL("SELECT sum(n) FROM t") == "3" })
		})
	}
}
