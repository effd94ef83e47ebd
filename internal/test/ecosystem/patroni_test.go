package ecosystem

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// roleTimeout bounds a database's role change. Patroni waits at least 20 s for a dead leader.
const roleTimeout = time.Minute

// A database is a PostgreSQL server and the Patroni process that manages it.
type database struct {
	name, config, data, port string
	api                      string
	patroni                  *program.Process
}

func TestPatroniElectsAPrimary(t *testing.T) {
	slot.Parallel(t)
	members := mustertest.Start(t, 3)
	first := startDatabase(t, "first", members.Endpoints())
	first.awaitRole(t, "primary")
	first.query(t, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)", "")
}

func TestPatroniSwitchesOverAndFailsOver(t *testing.T) {
	requireAll(t)
	members := mustertest.Start(t, 3)
	first := startDatabase(t, "first", members.Endpoints())
	first.awaitRole(t, "primary")
	first.query(t, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)", "")
	second := startDatabase(t, "second", members.Endpoints())
	second.awaitRole(t, "replica")

	out, err := exec.CommandContext(t.Context(), prereq.Program(t, "patronictl"), "-c", first.config, "switchover",
		"--master", "first", "--candidate", "second", "--force", "tests").CombinedOutput()
	if err != nil {
		t.Fatalf("switchover: %v\n%s", err, out)
	}
	second.awaitRole(t, "primary")
	first.awaitRole(t, "replica")
	second.query(t, "INSERT INTO t VALUES (2)", "")
	eventually(t, "the replica has caught up with the primary", func() bool { return first.runSQL("SELECT count(*) FROM t") == "2" })

	// Kill a member and the primary at the same time.
	members.Kill(0)
	second.kill()
	first.awaitRole(t, "primary")
	first.query(t, "INSERT INTO t VALUES (3)", "")
	first.query(t, "SELECT string_agg(n::text, ' ' ORDER BY n) FROM t", "1 2 3")
}

func startDatabase(t *testing.T, name string, members []string) *database {
	t.Helper()
	return startDatabaseOn(t, name, fmt.Sprintf("etcd: {hosts: %q}", strings.ReplaceAll(strings.Join(members, ","), "http://", "")))
}

// startDatabaseOn starts a database whose Patroni has the given section for its store.
func startDatabaseOn(t *testing.T, name, store string) *database {
	t.Helper()
	patroni := prereq.Program(t, "patroni")
	postgres := prereq.File(t, "/usr/lib/postgresql/*/bin/postgres")
	dir, err := os.MkdirTemp("", "patroni-") //nolint:usetesting // another user must get there
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	d := &database{name: name, config: filepath.Join(dir, "patroni.yml"), data: filepath.Join(dir, "data"), port: freePort(t)}
	api := cluster.FreeAddr(t)
	d.api = "http://" + api
	config := fmt.Sprintf(`
scope: tests
name: %s
restapi: {listen: "%s", connect_address: "%[2]s"}
%s
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 3}
  initdb: [{encoding: UTF8}, {locale: C}, no-sync]
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
postgresql:
  listen: 127.0.0.1:%s
  connect_address: 127.0.0.1:%[4]s
  data_dir: %s
  bin_dir: %s
  pgpass: %s/pgpass
  authentication: {superuser: {username: postgres, password: x}, replication: {username: replicator, password: x}}
  parameters: {fsync: "off", shared_buffers: 16MB, unix_socket_directories: "%[7]s"}
`, name, api, store, d.port, d.data, filepath.Dir(postgres), dir)
	if err := os.WriteFile(d.config, []byte(config), 0o644); err != nil {
		t.Fatal(err)
	}
	command := []string{patroni, d.config}
	if os.Getuid() == 0 { // PostgreSQL refuses to run as root
		command = append(asPostgres(t, dir), command...)
	}
	if d.patroni, err = program.Start(program.NewOutput(), dir, nil, command[0], command[1:]...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		d.kill()
		if t.Failed() {
			t.Logf("%s's Patroni:\n%s", name, program.Tail(d.patroni.Log()))
		}
	})
	return d
}

// asPostgres makes the postgres user the owner of dir and returns a command prefix that runs as
// that user.
func asPostgres(t *testing.T, dir string) []string {
	t.Helper()
	u, err := user.Lookup("postgres")
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.Atoi(u.Uid)
	gid, _ := strconv.Atoi(u.Gid)
	if err := os.Chown(dir, uid, gid); err != nil {
		t.Fatal(err)
	}
	return []string{"setpriv", "--reuid=" + u.Uid, "--regid=" + u.Gid, "--clear-groups", "--pdeathsig=TERM"}
}

// kill kills Patroni and its server, simulating a machine failure.
func (d *database) kill() {
	d.patroni.Kill()
	b, err := os.ReadFile(filepath.Join(d.data, "postmaster.pid"))
	if err != nil {
		return // the server is not running
	}
	line, _, _ := strings.Cut(string(b), "\n")
	if pid, err := strconv.Atoi(line); err == nil && pid > 1 {
		_ = syscall.Kill(pid, syscall.SIGKILL) // its children notice and exit
	}
}

// awaitRole waits until Patroni reports that the server has the role.
func (d *database) awaitRole(t *testing.T, role string) {
	t.Helper()
	eventually(t, d.name+" is "+role, func() bool {
		r, err := http.Get(d.api + "/" + role)
		if err != nil {
			return false
		}
		defer r.Body.Close()
		return r.StatusCode == http.StatusOK
	})
}

// runSQL returns the output of a query, or its error.
func (d *database) runSQL(query string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	out, _ := exec.CommandContext(ctx, "psql", "-XAtq", "-h", "127.0.0.1", "-p", d.port, "-U", "postgres", "-c", query).CombinedOutput()
	return strings.TrimSpace(string(out))
}

func (d *database) query(t *testing.T, query, want string) {
	t.Helper()
	if got := d.runSQL(query); got != want {
		t.Fatalf("%s answers %q to %s, want %q", d.name, got, query, want)
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	cluster.Eventually(t, roleTimeout, 50*time.Millisecond, what, holds)
}
