package etcd

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func startEtcdctl(t *testing.T, e harness.Etcdctl, args ...string) *harness.Process {
	t.Helper()
	return harness.Start(t, program.NewOutput(), t.TempDir(), e.Env(), e.Path, args...)
}

func TestCompatEtcdctlWithOneMember(t *testing.T) {
	slot.Parallel(t)
	runEtcdctl(t, harness.StartCluster(t, 1))
}

func TestCompatEtcdctlWithThreeMembers(t *testing.T) {
	slot.Parallel(t)
	runEtcdctl(t, harness.StartCluster(t, 3))
}

func TestCompatEtcdctlOverTLSWithUsers(t *testing.T) {
	slot.Parallel(t)
	runEtcdctl(t, harness.StartSecured(t, "m1", "m2", "m3"))
}

// An etcdctlSuite has a subtest for each group of commands.
type etcdctlSuite struct{ harness.Etcdctl }

func runEtcdctl(t *testing.T, c *harness.Cluster) {
	path := prereq.Helper(t, "etcdctl")
	e := etcdctlSuite{harness.Etcdctl{Path: path, Endpoints: strings.Join(c.Endpoints(), ",")}}
	t.Run("kv", e.testKV)
	t.Run("txn", e.testTxn)
	t.Run("watch", e.testWatch)
	t.Run("lease", e.testLease)
	t.Run("lock", e.testLock)
	t.Run("elect", e.testElect)
	t.Run("compaction", e.testCompaction)
	t.Run("members and endpoints", func(t *testing.T) { e.testEndpoints(t, c) })
}

func (e etcdctlSuite) testKV(t *testing.T) {
	e.Want(t, "OK\n", "put", "kv/a", "1")
	e.Want(t, "OK\nkv/a\n1\n", "put", "kv/a", "2", "--prev-kv", "--write-out=simple")
	e.Want(t, "OK\n", "put", "kv/b", "--", "-3")
	if got := e.Run(t, "from stdin", "put", "kv/c"); got != "OK\n" {
		t.Errorf("put from stdin: %q", got)
	}
	e.Want(t, "kv/a\n2\n", "get", "kv/a")
	e.Want(t, "2\n", "get", "kv/a", "--print-value-only", "--consistency=s")
	e.Want(t, "kv/a\n2\nkv/b\n-3\nkv/c\nfrom stdin\n", "get", "--prefix", "kv/")
	e.Want(t, "kv/c\n\nkv/b\n\nkv/a\n\n", "get", "--prefix", "kv/", "--keys-only", "--order=DESCEND", "--sort-by=KEY")
	e.Want(t, "kv/a\n2\n", "get", "kv/a", "kv/c", "--limit=1")
	e.Want(t, "1\n", "del", "kv/a")
	e.Want(t, "2\nkv/b\n-3\nkv/c\nfrom stdin\n", "del", "--prefix", "kv/", "--prev-kv")
	e.Want(t, "0\n", "del", "--prefix", "kv/")
	e.Fails(t, 1, "key is not provided", "put", "", "x")
}

func (e etcdctlSuite) testTxn(t *testing.T) {
	e.Want(t, "OK\n", "put", "txn/a", "1")
	got := e.Run(t, "value(\"txn/a\") = \"1\"\nversion(\"txn/a\") = \"1\"\n\nput txn/a 2\nget txn/a\n\nput txn/a 3\n\n",
		"txn")
	if want := "SUCCESS\n\nOK\n\ntxn/a\n2\n"; got != want {
		t.Errorf("txn: %q, want %q", got, want)
	}
	got = e.Run(t, "value(\"txn/a\") = \"1\"\n\nput txn/a 2\n\ndel txn/a\n\n", "txn")
	if want := "FAILURE\n\n1\n"; got != want {
		t.Errorf("txn: %q, want %q", got, want)
	}
}

func (e etcdctlSuite) testWatch(t *testing.T) {
	out := e.Run(t, "", "put", "watch/a", "1", "-w", "json")
	rev := revision(t, out)
	w := startEtcdctl(t, e.Etcdctl, "watch", "--prefix", "watch/", "--prev-kv", fmt.Sprint("--rev=", rev))
	e.Want(t, "OK\n", "put", "watch/a", "2")
	e.Want(t, "1\n", "del", "watch/a")
	if err := w.AwaitLine(harness.Within(t, harness.WaitTimeout), "DELETE\nwatch/a\n2\nwatch/a\n\n"); err != nil {
		t.Error(err)
	}
	w.Kill()
	if want := "PUT\nwatch/a\n1\nPUT\nwatch/a\n1\nwatch/a\n2\nDELETE\nwatch/a\n2\nwatch/a\n\n"; w.Log() != want {
		t.Errorf("watch prints %q, want %q", w.Log(), want)
	}
	// etcdctl runs a command for each event and passes the event in environment variables.
	file := filepath.Join(t.TempDir(), "events")
	w = startEtcdctl(t, e.Etcdctl, "watch", "watch/b", fmt.Sprint("--rev=", rev), "--", "sh", "-c",
		`echo "$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE" >> `+file)
	e.Want(t, "OK\n", "put", "watch/b", "x")
	harness.Eventually(t, "the watch's command has run", func() bool {
		b, err := os.ReadFile(file)
		return err == nil && string(b) == "\"PUT\" \"watch/b\" \"x\"\n"
	})
	w.Kill()
}

func revision(t *testing.T, js string) int64 {
	t.Helper()
	var r struct{ Header struct{ Revision int64 } }
	if err := json.Unmarshal([]byte(js), &r); err != nil || r.Header.Revision == 0 {
		t.Fatalf("no revision in %q: %v", js, err)
	}
	return r.Header.Revision
}

func (e etcdctlSuite) testLease(t *testing.T) {
	granted := e.Run(t, "", "lease", "grant", "2")
	id := regexp.MustCompile(`^lease ([0-9a-f]{16}) granted with TTL\(2s\)\n$`).FindStringSubmatch(granted)
	if id == nil {
		t.Fatalf("lease grant prints %q", granted)
	}
	alive := startEtcdctl(t, e.Etcdctl, "lease", "keep-alive", id[1]) // first, because the lease is short
	e.Want(t, "OK\n", "put", "lease/a", "1", "--lease="+id[1])
	alive.Await(t, harness.WaitTimeout, "lease "+id[1]+" keepalived with TTL(2)\n")
	got := e.Run(t, "", "lease", "timetolive", "--keys", id[1])
	if !regexp.MustCompile(`granted with TTL\(2s\), remaining\([012]s\), attached keys\(\[lease/a\]\)`).MatchString(
		got) {
		t.Errorf("lease timetolive: %q", got)
	}
	harness.Eventually(t, "the queried member lists the lease", func() bool {
		return strings.Contains(e.Run(t, "", "lease", "list"), id[1])
	})
	alive.Kill()
	harness.Eventually(t, "the lease has expired", func() bool { return e.Run(t, "", "get", "lease/a") == "" })
	e.Want(t, "lease "+id[1]+" already expired\n", "lease", "timetolive", id[1])
	e.Fails(t, 1, "requested lease not found", "lease", "revoke", id[1])
	id = regexp.MustCompile(`^lease ([0-9a-f]{16}) `).FindStringSubmatch(e.Run(t, "", "lease", "grant", "100"))
	e.Want(t, "OK\n", "put", "lease/b", "1", "--lease="+id[1])
	e.Want(t, "lease "+id[1]+" revoked\n", "lease", "revoke", id[1])
	e.Want(t, "", "get", "lease/b")
}

func (e etcdctlSuite) testLock(t *testing.T) {
	holder := startEtcdctl(t, e.Etcdctl, "lock", "lock/x", "--ttl=5")
	holder.Await(t, harness.WaitTimeout, "lock/x/")
	out := t.TempDir() + "/got-it"
	next := startEtcdctl(t, e.Etcdctl, "lock", "lock/x", "--ttl=5", "touch", out)
	harness.Eventually(t, "the second waits in line", func() bool {
		return strings.Count(e.Run(t, "", "get", "--prefix", "lock/x/", "--keys-only"), "lock/x/") == 2
	})
	if _, err := os.Stat(out); err == nil {
		t.Error("two clients hold the lock")
	}
	holder.Signal(t, syscall.SIGINT)
	holder.Wait(t, harness.WaitTimeout)
	if state := next.Wait(t, harness.WaitTimeout); state.ExitCode() != 0 {
		t.Errorf("lock with a command: %v, %s", state, next.Log())
	}
	if _, err := os.Stat(out); err != nil {
		t.Error(err)
	}
}

func (e etcdctlSuite) testElect(t *testing.T) {
	leader := startEtcdctl(t, e.Etcdctl, "elect", "elect/x", "one")
	leader.Await(t, harness.WaitTimeout, "one\n")
	observer := startEtcdctl(t, e.Etcdctl, "elect", "--listen", "elect/x")
	observer.Await(t, harness.WaitTimeout, "one\n")
	next := startEtcdctl(t, e.Etcdctl, "elect", "elect/x", "two")
	leader.Signal(t, syscall.SIGINT)
	leader.Wait(t, harness.WaitTimeout)
	for _, p := range []*harness.Process{next, observer} {
		if err := p.AwaitLine(harness.Within(t, harness.WaitTimeout), "two\n"); err != nil {
			t.Error(err)
		}
	}
}

func (e etcdctlSuite) testCompaction(t *testing.T) {
	rev := revision(t, e.Run(t, "", "put", "compact/a", "1", "-w", "json"))
	e.Want(t, "OK\n", "put", "compact/a", "2")
	e.Want(t, fmt.Sprintf("compacted revision %d\n", rev+1), "compaction", fmt.Sprint(rev+1))
	e.Fails(t, 1, "etcdserver: mvcc: required revision has been compacted", "get",
		"compact/a", fmt.Sprint("--rev=", rev))
	e.Fails(t, 1, "etcdserver: mvcc: required revision has been compacted", "compaction", fmt.Sprint(rev))
	e.Fails(t, 1, "etcdserver: mvcc: required revision is a future revision", "compaction", fmt.Sprint(rev+1000))
	w := startEtcdctl(t, e.Etcdctl, "watch", "compact/a", fmt.Sprint("--rev=", rev+1))
	if err := w.AwaitLine(harness.Within(t, harness.WaitTimeout), "PUT\ncompact/a\n2\n"); err != nil {
		t.Error(err)
	}
	w.Kill()
}

func (e etcdctlSuite) testEndpoints(t *testing.T, c *harness.Cluster) {
	list := e.Run(t, "", "member", "list")
	status := e.Run(t, "", "endpoint", "status")
	r := harness.RunProgram(t, e.Env(), "", e.Path, "endpoint", "health")
	if r.Code != 0 {
		t.Errorf("endpoint health exits with %d", r.Code)
	}
	table := e.Run(t, "", "endpoint", "status", "--cluster", "-w", "table")
	for _, m := range c.Members {
		for what, pattern := range map[string]string{
			list:   `(?m)^[0-9a-f]+, started, ` + m.Name + `, ` + m.URL(m.Peer) + `, ` + m.URL(m.Client) + `, false$`,
			status: `(?m)^` + m.Client + `, [0-9a-f]+, 3\.7\.3, 3\.7\.0, [0-9.]+ [kM]?B, [0-9.]+ [kM]?B, [0-9]+%, 2\.1 GB, (true|false), false, [0-9]+, [0-9]+, [0-9]+, , , false$`,
			table:  `(?m)^│\s+` + m.URL(m.Client) + ` │`,
		} {
			if !regexp.MustCompile(pattern).MatchString(what) {
				t.Errorf("%s: %q doesn't match %s", m.Name, what, pattern)
			}
		}
		if !strings.Contains(r.Stdout, m.Client+" is healthy") {
			t.Errorf("endpoint health: %q", r.Stdout)
		}
	}
	if n := strings.Count(status, ", true, false, "); n != 1 {
		t.Errorf("%d members lead:\n%s", n, status)
	}
	nobody := harness.Etcdctl{Path: e.Path, Endpoints: harness.FreePort(t)}
	began := time.Now()
	nobody.Fails(t, 1, "context deadline exceeded", "get", "x", "--command-timeout=1s", "--dial-timeout=1s")
	if took := time.Since(began); took > 10*time.Second {
		t.Errorf("etcdctl without a server took %v", took)
	}
}
