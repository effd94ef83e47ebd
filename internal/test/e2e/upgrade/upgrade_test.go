package upgrade

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var upgradeTime = flag.Duration("upgrades", 0,
	"how long to switch members between releases at random; nonzero also takes upgrades back, and upgrades one member")

// oldProgramEnv names the environment variable that holds the path of oldprogram's binary. The
// test sets it when it reruns itself in a network namespace.
const oldProgramEnv = "MUSTER_E2E_OLD_PROGRAM"

// TestClustersAreUpgradedUnderLoad runs members on a non-loopback address, as in production. See
// make upgrades.
func TestClustersAreUpgradedUnderLoad(t *testing.T) {
	slot.Parallel(t)
	old, oldProgram := prereq.LastReleaseBinary(t), os.Getenv(oldProgramEnv)
	if oldProgram == "" {
		oldProgram = prereq.Released(t, "oldprogram")
		t.Run("locks", func(t *testing.T) { checkLockPairs(t, old) })
		t.Run("roles", func(t *testing.T) {
			x := harness.StartRoleMatrix(t, old)
			x.Check(t)
			t.Run("grants", func(t *testing.T) { checkUnixGrants(t, x.ManagedCluster, old) })
		})
		t.Run("drains", func(t *testing.T) { checkMixedDrains(t, old) })
		if exec.Command("unshare", "-rn", "ip", "link", "set", "lo", "up").Run() == nil {
			runInNamespace(t, oldProgramEnv+"="+oldProgram)
			return
		}
		t.Log("cannot create a network namespace; members listen on loopback")
	} else {
		harness.Host = "10.0.0.1"
		out, err := exec.Command("sh", "-c",
			"ip link set lo up && ip address add "+harness.Host+"/32 dev lo").CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}

	for _, n := range []int{1, 3} {
		if n == 1 && *upgradeTime == 0 {
			continue
		}
		t.Run(fmt.Sprint("members=", n), func(t *testing.T) {
			u := startUpgrade(t, old, oldProgram, n)
			if *upgradeTime != 0 {
				u.takeBack(t)
			}
			u.steps(t)
			u.finish(t)
		})
	}
	if *upgradeTime != 0 {
		t.Run("lookups", func(t *testing.T) { checkReleasedLookups(t, old) })
	}
}

// runInNamespace reruns the current test in a new network namespace.
func runInNamespace(t *testing.T, env string) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "-rn", self, "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=0", fmt.Sprintf("-upgrades=%v", *upgradeTime), "-record="+compat.Recording())
	cmd.Env = append(os.Environ(), cluster.BinaryEnv+"="+harness.Muster, slot.DirEnv+"="+t.TempDir(), env)
	cmd.SysProcAttr = program.WithParent()
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
}

// An upgrade is a cluster that is moving from one release to the next, together with its clients.
type upgrade struct {
	*harness.Cluster
	old        string // the earlier release's binary
	level      float64
	cl         *clientv3.Client
	load       *load
	publishers []*harness.PublishLoad
	clients    map[string]*harness.Process // clients of the earlier release, which run throughout
	dns        string                      // address of the earlier release's DNS server
	registered int64
	agents     []*upgradeAgent // the current version first, then the earlier release
	leases     string          // the agents' leases before the upgrade
	round      int             // number of checkAgents calls
}

func startUpgrade(t *testing.T, old, oldProgram string, n int) *upgrade {
	t.Helper()
	u := &upgrade{Cluster: harness.NewCluster(t, n, "--allow-insecure"), old: old}
	for _, m := range u.Members {
		m.Program = u.old
		m.Launch(t)
	}
	for _, m := range u.Members {
		m.AwaitReady(t)
	}
	u.level = harness.Metric(t, u.Members[0], "muster_server_feature_level")
	u.cl = harness.Connect(t, u.Endpoints()...)
	endpoints := strings.Join(u.Endpoints(), ",")
	u.dns = harness.FreePort(t)
	u.clients = map[string]*harness.Process{
		"registrar": harness.Start(t, program.NewOutput(), "", nil, u.old, "registrar", "run", "--endpoints", endpoints,
			"--node=h1", "--name=web", "--addr=10.0.0.7", "--port=http=80", "--check=exec:true", "--drain-delay=0s",
			"--", "sh", "-c", "exec tail --pid=$PPID -f /dev/null"),
		"dns": harness.Start(t, program.NewOutput(), "", nil, u.old, "dns", "--endpoints",
			endpoints, "--listen", u.dns),
		"lock": harness.Start(t, program.NewOutput(), "", nil, u.old, "ctl", "--endpoints", endpoints, "lock", "job"),
	}
	harness.Eventually(t, "the old programs are running", func() bool {
		locks := harness.Get(t, u.cl, "job", clientv3.WithPrefix(), clientv3.WithCountOnly()).Count
		return locks == 1 && len(u.resolve()) == 1
	})
	u.registered = u.webRevision(t)
	u.clients["program"] = harness.Start(t, program.NewOutput(), "", nil, oldProgram, endpoints)
	u.startAgents(t)
	u.leases = u.agentLeases(t)
	u.load = startLoad(t, u.Cluster)
	u.startPublishers(t)
	u.awaitProgress(t)
	return u
}

// resolve looks up the service web on the old DNS server.
func (u *upgrade) resolve() []dns.RR {
	c := dns.Client{Timeout: time.Second}
	r, _, err := c.Exchange(new(dns.Msg).SetQuestion("web.svc.muster.internal.", dns.TypeA), u.dns)
	if err != nil {
		return nil
	}
	return r.Answer
}

// webRevision returns the revision at which the only instance of web was registered.
func (u *upgrade) webRevision(t *testing.T) int64 {
	t.Helper()
	r := harness.Get(t, u.cl, "/muster/v1/inst/default/web/", clientv3.WithPrefix())
	if len(r.Kvs) != 1 {
		t.Fatalf("web has %d instances", len(r.Kvs))
	}
	return r.Kvs[0].CreateRevision
}

// oldLevelIsLower reports whether the earlier release has a lower feature level. Call it after
// upgrading the first member.
func (u *upgrade) oldLevelIsLower(t *testing.T) bool {
	t.Helper()
	return u.level < harness.Metric(t, u.Members[0], "muster_server_feature_level")
}

// takeBack upgrades all members while they hold the earlier release's level, and returns them to
// that release. It leaves them without the hold.
func (u *upgrade) takeBack(t *testing.T) {
	t.Helper()
	for _, m := range u.Members {
		m.Env = []string{harness.HoldAt(int(u.level))}
		u.change(t, m, harness.Muster)
	}
	u.checkAgents(t)
	u.upgradeAgents(t)
	first := u.Members[0]
	if level := harness.Metric(t, first, "muster_cluster_feature_level"); level != u.level {
		t.Fatalf("the level rose from %v to %v", u.level, level)
	}
	snapshot := filepath.Join(t.TempDir(), "held.db")
	harness.MustCtl(t, first.Client, "snapshot", "save", snapshot)
	r := harness.RunProgram(t, nil, "", u.old, "ctl", "snapshot", "restore", snapshot, "--data-dir=restored")
	if r.Code != 0 {
		t.Errorf("the earlier release cannot restore a snapshot: %s", r.Stderr)
	}
	for _, m := range u.Members {
		u.change(t, m, u.old) // with the variable still set, as an operator would leave it
		m.Env = nil
	}
	u.checkAgents(t)
}

// steps upgrades the members, and tests rollback while some still run the old release.
func (u *upgrade) steps(t *testing.T) {
	t.Helper()
	first := u.Members[0]
	u.change(t, first, harness.Muster)
	if len(u.Members) == 1 {
		return
	}
	u.MakeLeader(t, u.cl, first)
	u.change(t, first, u.old)
	u.change(t, first, harness.Muster)
	u.change(t, u.Members[1], harness.Muster)
	u.MakeLeader(t, u.cl, u.Members[1])
	u.awaitProgress(t)
	u.checkAgents(t)
	for end := time.Now().Add(*upgradeTime); time.Now().Before(end); {
		if m := u.Members[rand.IntN(2)]; m.Program == u.old {
			u.change(t, m, harness.Muster)
		} else {
			u.change(t, m, u.old)
		}
		if rand.IntN(2) == 0 {
			u.MakeLeader(t, u.cl, u.Members[rand.IntN(3)])
		}
	}
	for _, m := range u.Members[:2] {
		if m.Program != harness.Muster {
			u.change(t, m, harness.Muster)
		}
	}
	if u.oldLevelIsLower(t) {
		r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints", first.Client, "doctor")
		if !strings.Contains(r.Stdout, "run different releases: the oldest release is on m3.") {
			t.Errorf("unexpected doctor output: %s%s", r.Stdout, r.Stderr)
		}
	}
	u.change(t, u.Members[2], harness.Muster)
}

func (u *upgrade) change(t *testing.T, m *harness.Member, to string) {
	t.Helper()
	m.Stop(t)
	m.Program = to
	m.Start(t)
	u.awaitProgress(t)
}

// awaitProgress waits until more writes have succeeded and each old client has made progress.
func (u *upgrade) awaitProgress(t *testing.T) {
	t.Helper()
	turn := func() string {
		for _, kv := range harness.Get(t, u.cl, "program/turn").Kvs {
			return string(kv.Value)
		}
		return ""
	}
	before := turn()
	u.load.awaitProgress(t)
	harness.AwaitPublications(t, u.publishers)
	harness.Eventually(t, "the old SDK client makes progress", func() bool {
		return u.clients["program"].Ended() || turn() != before
	})
	for name, p := range u.clients {
		if p.Ended() {
			t.Fatalf("the old %s has ended:\n%s", name, p.Log())
		}
	}
	if answer := u.resolve(); len(answer) != 1 {
		t.Fatalf("the old DNS server answers %v:\n%s", answer, u.clients["dns"].Log())
	}
	r := harness.RunProgram(t, nil, "", u.old, "ctl", "--endpoints", strings.Join(u.Endpoints(), ","), "get",
		"--print-value-only", loadKey(0, 0))
	if r.Code != 0 || r.Stdout != "x\n" {
		t.Fatalf("the old muster ctl get: %+v", r)
	}
}

// finish verifies the stored data and stops the old programs.
func (u *upgrade) finish(t *testing.T) {
	t.Helper()
	for _, m := range u.Members {
		harness.Eventually(t, m.Name+" is at the level that it speaks", func() bool {
			return harness.Metric(t, m, "muster_cluster_feature_level") == harness.Metric(t, m,
				"muster_server_feature_level")
		})
	}
	u.checkAgents(t)
	u.upgradeAgents(t)
	if now := u.agentLeases(t); now != u.leases {
		t.Errorf("the agents' leases were %s, and are %s", u.leases, now)
	}
	last := u.Members[len(u.Members)-1]
	switch {
	case !u.oldLevelIsLower(t):
		u.change(t, last, u.old)
		u.change(t, last, harness.Muster)
	case len(u.Members) > 1:
		u.requireNoDowngrade(t, last)
	}
	if now := u.webRevision(t); now != u.registered {
		t.Errorf("the old registrar's service was registered again, at revision %d after %d", now, u.registered)
	}
	u.checkPublishers(t)
	u.stopClients(t)
	u.load.finish(t, u.Cluster)
	r := harness.Must[*clientv3.AlarmResponse](t)(u.cl.AlarmList(harness.Within(t, harness.WaitTimeout)))
	if len(r.Alarms) != 0 {
		t.Errorf("alarms %v", r.Alarms)
	}
	// The longest allowed wait leaves time for an election. An election takes up to two timeouts of
	// 500 ms, or twice as long after a split vote. A single-member cluster restarts faster than
	// that.
	t.Logf("%d writes, the longest wait for one was %v", u.load.written(), u.load.longest())
	if u.load.longest() > 3*time.Second {
		t.Errorf("writes were refused for %v", u.load.longest())
	}
}

// stopClients stops the old clients, which release everything they hold.
func (u *upgrade) stopClients(t *testing.T) {
	t.Helper()
	next := harness.Start(t, program.NewOutput(), "", nil, harness.Muster, "ctl", "--endpoints", u.Members[0].Client,
		"lock", "job", "echo", "mine now")
	harness.Eventually(t, "a new client waits for the lock", func() bool {
		return harness.Get(t, u.cl, "job", clientv3.WithPrefix()).Count == 2
	})
	u.clients["lock"].Signal(t, syscall.SIGTERM)
	if err := next.AwaitLine(harness.Within(t, harness.WaitTimeout), "mine now"); err != nil {
		t.Errorf("the lock that an old client released: %v", err)
	}
	u.clients["program"].Signal(t, syscall.SIGTERM)
	state := u.clients["program"].Wait(t, harness.WaitTimeout)
	if !state.Success() || harness.Get(t, u.cl, "program/lock", clientv3.WithPrefix()).Count != 0 {
		t.Errorf("the old program on the SDK exited with %v; output: %s", state, u.clients["program"].Log())
	}
	u.clients["registrar"].Signal(t, syscall.SIGTERM)
	harness.Eventually(t, "the old DNS server no longer resolves web", func() bool { return len(u.resolve()) == 0 })
}

// requireNoDowngrade checks that a member of a release with a lower feature level can neither join
// the fully upgraded cluster nor open an upgraded member's data.
func (u *upgrade) requireNoDowngrade(t *testing.T, last *harness.Member) {
	t.Helper()
	joiner := harness.NewMember(t, "m4", last.Args[0]+",m4=http://",
		"--initial-cluster-state=existing", "--allow-insecure")
	joiner.Args[0] += joiner.Peer
	joiner.Program = u.old
	harness.Eventually(t, "a learner is added", func() bool {
		_, err := u.cl.MemberAddAsLearner(harness.Within(t, harness.WaitTimeout), []string{"http://" + joiner.Peer})
		return err == nil
	})
	joiner.Launch(t)
	last.Stop(t)
	last.Program = u.old
	last.Launch(t)
	last.Wait(t, harness.WaitTimeout)
	harness.RequireRefusal(t, harness.Result{Code: last.Cmd.ProcessState.ExitCode(), Stdout: "", Stderr: last.Log()},
		1, "newer release")
	last.Program = harness.Muster
	last.Start(t)
	const refusal = "this release is too old to join the cluster"
	if state := joiner.Wait(t, harness.WaitTimeout); state.Success() || !strings.Contains(joiner.Log(), refusal) {
		t.Errorf("a joiner that is too old exited with %v; output:\n%s", state, harness.Tail(joiner.Log()))
	}
}
