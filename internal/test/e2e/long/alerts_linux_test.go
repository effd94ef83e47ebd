package long

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var alertsToo = flag.Bool("alerts", false, "fire every alert in a real Prometheus, which takes some minutes")

// ruleSpeedup is the factor by which the test shortens the durations in the alert rules. Thresholds
// are unchanged.
const ruleSpeedup = 20

// alertHoldTime replaces each rule's "for" duration. It is long enough that no alert fires when a
// busy machine makes a member unresponsive for a few seconds.
const alertHoldTime = 20 * time.Second

func speedUpRules(rules string) string {
	return regexp.MustCompile(`(for: |interval: |\[|:)(\d+[smh])\b`).ReplaceAllStringFunc(rules, func(s string) string {
		i := strings.IndexAny(s, "0123456789")
		d, err := time.ParseDuration(s[i:])
		if err != nil {
			panic(err) // the pattern matches only valid durations
		}
		if d /= ruleSpeedup; s[:i] == "for: " && d > 0 {
			d = alertHoldTime
		}
		return fmt.Sprintf("%s%dms", s[:i], d.Milliseconds())
	})
}

// monitoring is a Prometheus server that scrapes every two seconds and evaluates rules every
// second.
type monitoring struct {
	url, targets string
	began        time.Time
}

func startMonitoring(t *testing.T, rules ...string) *monitoring {
	t.Helper()
	dir := t.TempDir()
	m := &monitoring{targets: filepath.Join(dir, "targets"), began: time.Now()}
	if err := os.Mkdir(m.targets, 0o700); err != nil {
		t.Fatal(err)
	}
	for i, text := range rules {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprintf("rules%d.yaml", i)), []byte(speedUpRules(text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	config := filepath.Join(dir, "prometheus.yaml")
	if err := os.WriteFile(config, []byte(`
global: {scrape_interval: 2s, scrape_timeout: 2s, evaluation_interval: 1s}
rule_files: [rules*.yaml]
scrape_configs:
  - job_name: none
    file_sd_configs: [{files: [targets/*.json]}]
    basic_auth: {username: root, password: wrong}
`), 0o600); err != nil {
		t.Fatal(err)
	}
	addr := harness.FreePort(t)
	m.url = "http://" + addr
	p := harness.Start(t, program.NewOutput(), dir, nil, prereq.Program(t, "prometheus"),
		"--config.file="+config, "--storage.tsdb.path="+filepath.Join(dir, "data"), "--web.listen-address="+addr)
	if err := p.AwaitLine(harness.Within(t, harness.WaitTimeout), "Server is ready"); err != nil {
		t.Fatalf("prometheus %v", err)
	}
	return m
}

// scrape adds the members to Prometheus as a separate scrape job, and waits until it scrapes them.
func (m *monitoring) scrape(t *testing.T, job string, members ...*harness.Member) {
	t.Helper()
	var endpoints []string
	for _, member := range members {
		endpoints = append(endpoints, member.Client)
	}
	text := harness.Must[[]byte](t)(
		json.Marshal([]any{map[string]any{"targets": endpoints, "labels": map[string]string{"job": job}}}))
	if err := os.WriteFile(filepath.Join(m.targets, "new"), text, 0o600); err != nil {
		t.Fatal(err)
	}
	monitored := filepath.Join(m.targets, job+".json")
	if err := os.Rename(filepath.Join(m.targets, "new"), monitored); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.Remove(monitored) })
	harness.Eventually(t, "Prometheus has scraped the members", func() bool {
		return len(m.queryRange(t, fmt.Sprintf("up{job=%q} == 1", job))) == len(members)
	})
}

type series struct {
	Metric map[string]string
	Values [][2]any // pairs of timestamp and value
}

// queryRange returns the query's result for each second since monitoring started.
func (m *monitoring) queryRange(t *testing.T, query string) []series {
	t.Helper()
	args := url.Values{"query": {query}, "start": {fmt.Sprint(m.began.Unix())}, "end": {fmt.Sprint(time.Now().Unix())}, "step": {"1"}}
	r, err := http.PostForm(m.url+"/api/v1/query_range", args)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	var answer struct {
		Error string
		Data  struct{ Result []series }
	}
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil || answer.Error != "" {
		t.Fatalf("%s: %v %s", query, err, answer.Error)
	}
	return answer.Data.Result
}

// firedAlerts returns the alerts that have fired for a job.
func (m *monitoring) firedAlerts(t *testing.T, job string) []string {
	t.Helper()
	var names []string
	for _, s := range m.queryRange(t, fmt.Sprintf("ALERTS{alertstate='firing',job=%q}", job)) {
		names = append(names, s.Metric["alertname"])
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// hasNonzero reports whether the query has returned any nonzero value.
func (m *monitoring) hasNonzero(t *testing.T, query string) bool {
	t.Helper()
	for _, s := range m.queryRange(t, query) {
		for _, v := range s.Values {
			if text, ok := v[1].(string); ok && text != "0" && text != "NaN" {
				return true
			}
		}
	}
	return false
}

// alertScenarios holds the test cases. Each function injects a fault into real members and returns
// the alerts that must fire.
var alertScenarios = map[string]func(t *testing.T, watch func(...*harness.Member)) (alerts []string){
	"a lost quorum": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 3)
		leader := c.Leader(t, harness.Connect(t, c.Endpoints()...))
		watch(c.Members...)
		for _, m := range c.Members {
			if m != leader {
				m.Kill()
			}
		}
		for range 10 {
			go runLightLoad(t.Context(), harness.Connect(t, leader.Client))
		}
		return []string{"MusterMemberDown", "MusterNoLeader", "MusterProposalsFail", "MusterRequestsFail", "MusterDNSStale"}
	},
	"a link to a replaced cluster": func(t *testing.T, watch func(...*harness.Member)) []string {
		us := harness.StartStableCluster(t, 1)
		watch(us.Members...)
		own := "--endpoints=" + us.Members[0].Client
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", own, "dc", "name", "us")
		for range 2 {
			link := harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster,
				"link", "eu", own, "--data-dir=link",
				"--from="+harness.StartStableCluster(t, 1).Members[0].Client)
			link.Await(t, time.Minute, "loaded all keys from the source")
			link.Kill()
		}
		return []string{"MusterLinkStale", "MusterLinkDeletesHeld"}
	},
	"a value too large for a link": func(t *testing.T, watch func(...*harness.Member)) []string {
		us, eu := harness.StartStableCluster(t, 1, "--max-request-bytes=100000"), harness.StartStableCluster(t, 1)
		watch(us.Members...)
		own := "--endpoints=" + us.Members[0].Client
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", own, "dc", "name", "us")
		harness.Put(t, harness.Connect(t, eu.Endpoints()...), "from/large", strings.Repeat("x", 500_000))
		harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "link", "eu", own, "--data-dir=link",
			"--from="+eu.Members[0].Client, "--keys=from/=to/")
		return []string{"MusterLinkKeysSkipped"}
	},
	"a local write to a linked key": func(t *testing.T, watch func(...*harness.Member)) []string {
		us, eu := harness.StartStableCluster(t, 1), harness.StartStableCluster(t, 1)
		watch(us.Members...)
		own := "--endpoints=" + us.Members[0].Client
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", own, "dc", "name", "us")
		link := harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster,
			"link", "eu", own, "--data-dir=link",
			"--from="+eu.Members[0].Client, "--keys-only", "--keys=from/=to/")
		link.Await(t, time.Minute, "loaded all keys from the source")
		harness.Put(t, harness.Connect(t, us.Endpoints()...), "to/primary", "us")
		return []string{"MusterLinkKeysHeld"}
	},
	"an agent without its cluster": func(t *testing.T, watch func(...*harness.Member)) []string {
		c, addr := harness.StartStableCluster(t, 1), harness.FreePort(t)
		harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "agent",
			"--endpoints="+c.Members[0].Client,
			"--data-dir=agent", "--node-name=h1", "--node-addr=127.0.0.1", "--http-listen="+addr)
		watch(&harness.Member{Client: addr})
		c.Members[0].Kill()
		return []string{"MusterAgentProblem"}
	},
	"an agent that cannot renew": func(t *testing.T, watch func(...*harness.Member)) []string {
		c, addr := harness.StartManaged(t, 1), harness.FreePort(t)
		c.Ctl(t, "pki", "lifetime", "20s")
		harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "agent",
			"--enroll-file="+c.TokenFile(t, "--for=agent"),
			"--data-dir=agent", "--node-name=h1", "--node-addr=127.0.0.1", "--http-listen="+addr)
		watch(&harness.Member{Client: addr})
		c.Members[0].Kill()
		return []string{"MusterCertificateExpiring", "MusterRenewalFailing"}
	},
	"failing services": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		client := harness.Connect(t, c.Endpoints()...)
		for svc, status := range map[string]registry.Status{
			"web": registry.StatusCritical, "mail": registry.StatusWarning,
		} {
			in := registry.Instance{
				NS: "default", Svc: svc, ID: "a", Endpoints: []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}},
			}
			health := registry.Health{Status: status}
			harness.Put(t, client, in.Ref().InstanceKey(), string(in.Encode()))
			harness.Put(t, client, in.Ref().HealthKey(), string(health.Encode()))
		}
		return []string{"MusterServiceDown", "MusterProblemPersists"}
	},
	"a crash loop": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		client := harness.Connect(t, c.Endpoints()...)
		in := registry.Instance{NS: "default", Svc: "web", ID: "a"}
		in.Endpoints = []registry.Endpoint{{Addr: "127.0.0.1", Port: 80}}
		harness.Put(t, client, in.Ref().InstanceKey(), string(in.Encode()))
		for _, status := range slices.Repeat([]registry.Status{registry.StatusCritical, registry.StatusPassing}, 4) {
			harness.Put(t, client, in.Ref().HealthKey(), string((&registry.Health{Status: status}).Encode()))
			<-time.After(time.Minute / ruleSpeedup)
		}
		return []string{"MusterServiceUnstable"}
	},
	"a wrong password": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+c.Members[0].Client,
			"user", "add", "root:secret")
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+c.Members[0].Client, "auth", "enable")
		return []string{"MusterScrapeLoginFails"}
	},
	"a backup runner that died": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		key := harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity())
		runner := harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "backup", "run",
			"--endpoints="+c.Members[0].Client,
			"--to=archive", "--data-dir=runner", "--recipient="+key.Recipient().String(), "--late-after=1s")
		harness.Eventually(t, "the runner has reported its first backup", func() bool {
			out, _ := exec.Command(harness.Muster, "ctl", "--endpoints="+c.Members[0].Client, "doctor").Output()
			return strings.Contains(string(out), "is not verified")
		})
		runner.Kill()
		return []string{"MusterBackupLate", "MusterBackupUnverified"}
	},
	"a firewall": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.NewCluster(t, 3)
		var wires []*cluster.Proxy
		initial := "--initial-cluster="
		for _, m := range c.Members {
			w := cluster.StartProxy(t, m.Peer)
			wires = append(wires, w)
			initial += m.Name + "=http://" + w.Endpoints[0] + ","
			m.Args = append(harness.SlowElectionFlags, "--initial-advertise-peer-urls=http://"+w.Endpoints[0])
		}
		for _, m := range c.Members {
			m.Args = append(m.Args, strings.TrimSuffix(initial, ","))
			m.Launch(t)
		}
		for _, m := range c.Members {
			m.AwaitReady(t)
		}
		watch(c.Members...)
		wires[2].Stall(cluster.Both)
		wires[2].Cut()
		return []string{"MusterMemberApart"}
	},
	"a leader that stands still": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartCluster(t, 3)
		watch(c.Members...)
		cl := harness.Connect(t, c.Endpoints()...)
		go func() {
			for t.Context().Err() == nil {
				for _, m := range c.Members {
					st, err := harness.MemberStatus(t, cl, m)
					if err != nil || st.Leader != st.Header.MemberId {
						continue
					}
					// fails if the member has already exited
					_ = m.Cmd.Process.Signal(syscall.SIGSTOP)
					select {
					case <-time.After(2 * time.Second):
					case <-t.Context().Done():
					}
					_ = m.Cmd.Process.Signal(syscall.SIGCONT)
				}
			}
		}()
		return []string{"MusterLeaderChanges"}
	},
	"a slow disk": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		m := c.Members[0]
		watch(m)
		const syncs = "fsync,fdatasync"
		harness.Start(t, program.NewOutput(), "", nil, prereq.Strace(t),
			"-f", "-p", fmt.Sprint(m.Cmd.Process.Pid), "-e", "trace="+syncs, "-e", "inject="+syncs+":delay_enter=400000")
		go runLightLoad(t.Context(), harness.Connect(t, m.Client))
		return []string{"MusterDiskSlow"}
	},
	"no space in the quota": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1, "--quota-backend-bytes=2000000")
		watch(c.Members...)
		cl := harness.Connect(t, c.Endpoints()...)
		for i := 0; ; i++ {
			_, err := cl.Put(harness.Within(t, harness.WaitTimeout), fmt.Sprint(i), strings.Repeat("x", 10_000))
			if err != nil {
				break
			}
		}
		return []string{"MusterSpaceLow", "MusterSpaceGone"}
	},
	"history that outgrows the memory": func(t *testing.T, watch func(...*harness.Member)) []string {
		m := harness.NewMember(t, "m1", "--quota-backend-bytes=80000000", "--auto-compaction-retention=0")
		m.Env = append(m.Env, "GOMEMLIMIT=64MiB")
		m.Start(t)
		watch(m)

		cl := harness.Connect(t, m.Client)
		for range 48 {
			harness.Put(t, cl, "k", strings.Repeat("x", 1<<20))
		}
		return []string{"MusterMemoryLow", "MusterHistoryUncompacted"}
	},
	"a full prefix": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+c.Members[0].Client,
			"quota", "set", "/shop/", "--keys=1")
		harness.Put(t, harness.Connect(t, c.Endpoints()...), "/shop/a", "apple")
		return []string{"MusterPrefixQuotaLow", "MusterProblemCritical"}
	},
	"a full disk": func(t *testing.T, watch func(...*harness.Member)) []string {
		v := harness.NewVolume(t, "400m")
		m := harness.NewMember(t, "m1", harness.SlowElectionFlags...)
		m.Dir = filepath.Join(v.Dir, "data")
		m.Start(t)
		watch(m)
		ballast := harness.Must[*os.File](t)(os.Create(filepath.Join(v.Dir, "ballast")))
		defer ballast.Close()
		var free syscall.Statfs_t
		if err := syscall.Statfs(v.Dir, &free); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Fallocate(int(ballast.Fd()), 0, 0, int64(free.Bavail)*free.Bsize-20<<20); err != nil {
			t.Fatal(err)
		}
		return []string{"MusterDiskFull"}
	},
	"other data": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 3)
		watch(c.Members...)
		harness.Put(t, harness.Connect(t, c.Endpoints()...), harness.DisputedKey, harness.TrueValue)
		c.CatchUp(t)
		c.Members[2].Stop(t)
		harness.AlterCheckpoint(t, c.Members[2], harness.TrueValue, harness.ForgedValue)
		c.Members[2].Launch(t)
		return []string{"MusterDiverged"}
	},
	"hosts that are cut off": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		a := harness.RegistryOf(c.Members[0])
		for i := range 60 {
			a.Register(t, fmt.Sprintf("web/instances/a%d", i),
				fmt.Sprintf(`{"endpoints":[{"addr":"10.0.0.%d","port":1}],"ttl":5}`, i+1))
		}
		return []string{"MusterLeasesSuspect"}
	},
	"clients that don't read": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.StartStableCluster(t, 1)
		watch(c.Members...)
		cl := harness.Connect(t, c.Endpoints()...)
		stream := harness.Must[pb.Watch_WatchClient](t)(pb.NewWatchClient(cl.ActiveConnection()).Watch(t.Context()))
		for range 40 {
			if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}}); err != nil {
				t.Fatal(err)
			}
		}
		harness.Eventually(t, "all watch", func() bool {
			return harness.Metric(t, c.Members[0], "etcd_debugging_mvcc_watcher_total") >= 40
		})
		for range 10 {
			harness.Put(t, cl, "k", strings.Repeat("x", 1<<20))
		}
		return []string{"MusterWatchersBehind"}
	},
	"a held level": func(t *testing.T, watch func(...*harness.Member)) []string {
		c := harness.NewCluster(t, 3, harness.SlowElectionFlags...)
		for _, m := range c.Members {
			m.Env = []string{harness.HoldAt(int(machine.Floor))}
		}
		c.StartAll(t)
		watch(c.Members...)
		return []string{"MusterUpgradeUnfinished"}
	},
	"a flood of handshakes": func(t *testing.T, watch func(...*harness.Member)) []string {
		watch(harness.StartOverloadedMember(t))
		return []string{"MusterOverloaded"}
	},
	"a crowd of connections": func(t *testing.T, watch func(...*harness.Member)) []string {
		m := harness.NewMember(t, "m1", harness.SlowElectionFlags...)
		m.Program = filepath.Join(t.TempDir(), "few-files")
		if err := program.WriteScript(m.Program, "#!/bin/sh\nulimit -n 200\nexec "+harness.Muster+` "$@"`); err != nil {
			t.Fatal(err)
		}
		m.Start(t)
		watch(m)
		for i := 0; harness.Metric(t, m, "process_open_fds") < 0.85*harness.Metric(t, m, "process_max_fds"); i++ {
			// Use two source addresses, because the member limits the connections from each.
			host := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(1+i%2))}}
			cl := harness.Must[*clientv3.Client](t)(clientv3.New(clientv3.Config{
				Endpoints: []string{m.Client},
				DialOptions: harness.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
					return host.DialContext(ctx, "tcp", addr)
				}),
			}))
			t.Cleanup(func() { cl.Close() })
			// Send a request, because the member closes connections that never send one.
			_ = harness.Must[*clientv3.GetResponse](t)(cl.Get(harness.Within(t, harness.WaitTimeout), "k"))
		}
		return []string{"MusterFilesLow"}
	},
}

// runLightLoad sends typical client requests until ctx is canceled.
func runLightLoad(ctx context.Context, cl *clientv3.Client) {
	watch := cl.Watch(ctx, "trickle")
	for i := 0; ctx.Err() == nil; i++ {
		one, cancel := context.WithTimeout(ctx, 3*time.Second)
		_, _ = cl.Put(one, "trickle", strconv.Itoa(i)) // fails without a quorum
		_, _ = cl.Get(one, "trickle")
		if lease, err := cl.Grant(one, 10); err == nil {
			_, _ = cl.KeepAliveOnce(one, lease.ID)
			_, _ = cl.Revoke(one, lease.ID)
		}
		_, _ = cl.Grant(one, 1) // the lease is left to expire
		cancel()
		select {
		case <-watch:
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// A real Prometheus evaluates the rules. Each fault must fire its alerts, a healthy cluster must
// fire none, and the dashboard queries, including etcd's, must return nonzero data.
func TestEveryAlertFiresOnlyForItsFault(t *testing.T) {
	if !*alertsToo {
		t.Skip("run with make alerts")
	}
	const deploy = "../../../../deploy/monitoring/"
	rules := string(harness.Must[[]byte](t)(os.ReadFile(deploy + "alerts.yaml")))
	theirs, theirQueries := etcdMixin(t)
	m := startMonitoring(t, rules, theirs)
	const well = "muster-and-etcd"
	// Write checkpoints, as a long-running cluster would.
	c := harness.StartStableCluster(t, 3, "--snapshot-count=100")
	m.scrape(t, well, c.Members...)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go runLightLoad(ctx, harness.Connect(t, c.Endpoints()...))

	untested := map[string]bool{}
	for _, found := range regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(rules, -1) {
		untested[found[1]] = true
	}
	jobs := []string{well}
	for name := range alertScenarios {
		jobs = append(jobs, "muster-and-etcd-"+strings.ReplaceAll(name, " ", "-"))
	}
	fired := make(chan string, 100)
	t.Run("broken", func(t *testing.T) {
		for name, ail := range alertScenarios {
			t.Run(name, func(t *testing.T) {
				slot.Parallel(t)
				job := "muster-and-etcd-" + strings.ReplaceAll(name, " ", "-")
				wanted := ail(t, func(members ...*harness.Member) { m.scrape(t, job, members...) })
				deadline := time.Now().Add(5 * time.Minute)
				for {
					got := m.firedAlerts(t, job)
					missing := slices.DeleteFunc(slices.Clone(wanted), func(a string) bool { return slices.Contains(got, a) })
					if len(missing) == 0 {
						t.Logf("fired %v", got)
						for _, a := range wanted {
							fired <- a
						}
						return
					}
					if time.Now().After(deadline) {
						t.Fatalf("the alerts %v fired, but %v did not", got, missing)
					}
					<-time.After(time.Second)
				}
			})
		}
	})
	close(fired)
	for a := range fired {
		delete(untested, a)
	}
	if len(untested) > 0 {
		t.Errorf("alerts that never fired: %v", untested)
	}
	if got := m.firedAlerts(t, well); len(got) > 0 {
		t.Errorf("a healthy cluster fired %v", got)
	}

	var board struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal(harness.Must[[]byte](t)(os.ReadFile(deploy+"dashboard.json")), &board); err != nil {
		t.Fatal(err)
	}
	queries := theirQueries
	for _, p := range board.Panels {
		for _, q := range p.Targets {
			queries = append(queries, q.Expr)
		}
	}
	slices.Sort(queries)
	queries = slices.Compact(queries)
	for _, q := range queries {
		if !slices.ContainsFunc(jobs, func(job string) bool {
			return m.hasNonzero(t, strings.NewReplacer("$__rate_interval", "30s", "$job", job, "$cluster", job, "$instance", ".*").Replace(q))
		}) {
			t.Errorf("query returned no nonzero data: %s", q)
		}
	}
	t.Logf("%d queries of dashboards", len(queries))
}

// etcdMixin returns the alert rules and dashboard queries from the source of an etcd release.
func etcdMixin(t *testing.T) (rules string, queries []string) {
	t.Helper()
	mod := string(harness.Must[[]byte](t)(os.ReadFile("../../../../cmd/musterlab/etcdserver/go.mod")))
	version := regexp.MustCompile(`etcd/server/v3 (v\S+)`).FindStringSubmatch(mod)[1]
	cmd := exec.CommandContext(t.Context(), "go", "mod", "download", "-json", "go.etcd.io/etcd/v3@"+version)
	cmd.Dir = t.TempDir()
	var module struct{ Dir, Error string }
	if err := json.Unmarshal(harness.Must[[]byte](t)(cmd.Output()), &module); err != nil || module.Error != "" {
		t.Fatal(err, module.Error)
	}
	const selector = `job=~".*etcd.*"`
	fill := func(text string) string {
		text = strings.Replace(text, "%s", selector, 1)
		text = strings.Replace(text, "%s", "job", 1)
		return strings.NewReplacer("%(etcd_selector)s", selector, "%(clusterLabel)s", "job", "%(etcd_instance_labels)s", "instance", "%(network_failure_range)s", "120").Replace(text)
	}
	read := func(name string) string {
		f := harness.Must[*os.File](t)(os.Open(filepath.Join(module.Dir, "contrib/mixin", name)))
		defer f.Close()
		return string(harness.Must[[]byte](t)(io.ReadAll(f)))
	}
	var out strings.Builder
	out.WriteString("groups:\n- name: etcd\n  rules:\n")
	for _, a := range regexp.MustCompile(`(?s)alert: '(\w+)',\s+expr: \|\|\|(.*?)\|\|\|.*?'for': '(\w+)'`).FindAllStringSubmatch(read("alerts/alerts.libsonnet"), -1) {
		fmt.Fprintf(&out, "  - alert: %s\n    expr: %s\n    for: %s\n", a[1], strings.Join(strings.Fields(fill(a[2])), " "), a[3])
	}
	for _, board := range []string{"dashboards/targets.libsonnet", "dashboards/etcd-grafana7x.libsonnet"} {
		for _, q := range regexp.MustCompile(`'([^'\n]*\$cluster[^'\n]*)'`).FindAllStringSubmatch(read(board), -1) {
			queries = append(queries, fill(q[1]))
		}
	}
	if strings.Count(out.String(), "- alert:") < 10 || len(queries) < 30 {
		t.Fatalf("found only %d queries and these rules in %s:\n%s", len(queries), module.Dir, &out)
	}
	return out.String(), queries
}
