package incidents

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

var loadBalancer = flag.Bool("load-balancer", false, "run TestLoadBalancer")

const (
	clusterName   = "muster.example.com"
	recoveryLimit = 30 * time.Second
	// observationTime exceeds recoveryLimit and the TTLs, so that a late loss is seen too.
	observationTime = 45 * time.Second
	sampleInterval  = 500 * time.Millisecond

	// lockedJob runs a job under a lock, and restarts it as a supervisor would.
	lockedJob = `while :; do
		muster ctl lock "$HOSTNAME" -- sh -c 'echo job started; exec sleep infinity'
		echo "ctl exited at $(date +%T)"; sleep 1
	done`
	lookUpWeb = "dig @127.0.0.1 -p 8600 +short +time=1 +tries=1 web.svc.muster.internal"
)

// memberFaults holds the ways in which a member fails without closing its connections.
var memberFaults = map[string]func(*site, *host){
	"powered-off": func(s *site, h *host) {
		s.check(exec.Command("ip", "link", "set", "v"+h.Name, "nomaster").Run())
		h.Kill()
	},
	"frozen":  func(_ *site, h *host) { h.Signal(syscall.SIGSTOP) },
	"cut-off": func(s *site, h *host) { s.cut([]*host{h}) },
}

// haproxyExample returns the guide's configuration of HAProxy.
func haproxyExample(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/operate/addresses.md")
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile("(?s)```haproxy\n(.*?)```").FindSubmatch(page)
	if block == nil {
		t.Fatal("docs/operate/addresses.md has no haproxy block")
	}
	return string(block[1])
}

// withTCPChecks makes the example check only that a member accepts connections, and close none.
func withTCPChecks(example string) string {
	return regexp.MustCompile(`option httpchk.*|check-ssl.*`).ReplaceAllString(example, "")
}

func TestHAProxyAcceptsTheGuidesExample(t *testing.T) {
	// With -dW, a warning is an error.
	cmd := exec.CommandContext(t.Context(), prereq.Program(t, "haproxy"), "-c", "-dW", "-f", "/dev/stdin")
	cmd.Stdin = strings.NewReader(haproxyExample(t))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("haproxy -c: %v\n%s", err, out)
	}
}

// TestLoadBalancer fails the member that three branches use. One has direct access to the members,
// one is behind the guide's HAProxy, and one is behind an HAProxy with plain TCP checks.
func TestLoadBalancer(t *testing.T) {
	if !*loadBalancer {
		t.Skip("run `make load-balancer`")
	}
	prereq.Programs(t, "haproxy", "ss")

	for name, fault := range memberFaults {
		for _, role := range []string{"follower", "leader"} {
			t.Run(role+"-"+name, func(t *testing.T) {
				t.Parallel()
				cluster.WithNetwork(t, "", func(network *cluster.Production) {
					newServers(t, network, "muster").compareBranches(role, fault)
				})
			})
		}
	}
}

// A branch is a host with an agent, a healthy instance of web, and a job under a lock.
type branch struct {
	*host
	access   string           // describes how it reaches the members
	gateway  *host            // connects to the members: the load balancer, or the host itself
	balancer *program.Process // nil with direct access
	job      *program.Process

	// The durations below are measured from the fault.
	missing   time.Duration // total time out of the cluster's lookups
	stale     time.Duration // until its agent's lookups show a change made after the fault
	recovered time.Duration // until it is listed, up to date and holds its lock for good
}

func (b *branch) holdsLock() bool {
	log := b.job.Log()
	return strings.LastIndex(log, "job started") > strings.LastIndex(log, "ctl exited")
}

// lostLock reports whether the job has been stopped at least once.
func (b *branch) lostLock() bool { return strings.Contains(b.job.Log(), "ctl exited") }

func (s *site) compareBranches(role string, fault func(*site, *host)) {
	t := s.t
	muster{s}.ctl("pki address " + clusterName)
	victim := s.leader()
	if role == "follower" {
		victim = s.serversExcept(victim)[0]
	}

	example := haproxyExample(t)
	direct := s.addBranch("direct access", "", victim)
	guide := s.addBranch("the guide's example", example, victim)
	plain := s.addBranch("plain TCP checks", withTCPChecks(example), victim)
	branches := []*branch{direct, guide, plain}

	witness := s.serversExcept(victim)[0]
	for _, b := range branches {
		b.Await(lookUpWeb + " | grep -c ^10 | grep -x 3")
		b.gateway.Await("ss -Htn state established dst " + victim.Addr + " | wc -l | grep -vx '[01]'")
		if b.lostLock() {
			t.Fatalf("with %s, the lock was lost before the fault", b.access)
		}
	}

	t.Logf("%s fails at %s", victim.Name, time.Now().Format(time.TimeOnly))
	fault(s, victim)
	s.observeBranches(branches, witness)

	for _, b := range branches {
		t.Logf("%-19s: lost the lock: %-5t out of lookups: %4.1f s, stale: %4.1f s, recovered after %4.1f s",
			b.access, b.lostLock(), b.missing.Seconds(), b.stale.Seconds(), b.recovered.Seconds())
		if b.recovered > recoveryLimit {
			t.Errorf("with %s, the branch did not recover within %v", b.access, recoveryLimit)
		}
	}
	if guide.lostLock() && !direct.lostLock() || guide.missing > direct.missing {
		t.Error("the branch lost more with the guide's example than with direct access")
	}
}

func (s *site) serversExcept(h *host) []*host {
	return slices.DeleteFunc(slices.Clone(s.servers), func(other *host) bool { return other == h })
}

// addBranch starts a branch whose agent and job are connected to member. If config is not empty,
// the branch reaches the members only through its own HAProxy with that configuration.
func (s *site) addBranch(access, config string, member *host) *branch {
	n := len(s.hosts) + 1
	h := &host{Host: s.network.AddHost(fmt.Sprint("h", n), fmt.Sprint("10.0.1.", n))}
	s.hosts = append(s.hosts, h)
	b := &branch{host: h, access: access, gateway: h}
	if config != "" {
		b.gateway = &host{Host: s.network.AddHost(fmt.Sprint("lb", n), fmt.Sprint("10.0.2.", n))}
	}

	// Until the agent and the job have connected, the gateway has no route to the other members.
	others := s.serversExcept(member)
	for _, other := range others {
		b.gateway.Run("ip route add unreachable " + other.Addr)
	}
	if config == "" {
		s.write(h, "/etc/hosts", member.Addr+" "+clusterName)
	} else {
		s.cut([]*host{h})
		s.write(h, "/etc/hosts", b.gateway.Addr+" "+clusterName)
		s.write(b.gateway, "/home/haproxy.cfg", config)
		b.balancer = s.spawn(b.gateway, "exec haproxy -db -n 100 -f haproxy.cfg")
		s.awaitBalancer(b, others, "DOWN")
	}

	s.startHost(h)
	token := muster{s}.ctl("token create --for client --role root --name job-" + h.Name)
	h.Run("muster ctl enroll --enroll-file - <<< " + token)
	b.job = s.spawn(h, lockedJob)
	cluster.Eventually(s.t, time.Minute, sampleInterval, h.Name+" holds its lock", b.holdsLock)

	for _, other := range others {
		b.gateway.Run("ip route delete unreachable " + other.Addr)
	}
	if config != "" {
		s.awaitBalancer(b, others, "UP")
	}
	return b
}

// awaitBalancer waits until HAProxy has logged that the members are in the given state.
func (s *site) awaitBalancer(b *branch, members []*host, state string) {
	for _, m := range members {
		line := "muster/" + m.Name + " is " + state
		cluster.Eventually(s.t, time.Minute, sampleInterval, line, func() bool {
			return strings.Contains(b.balancer.Log(), line)
		})
	}
}

// observeBranches measures what the branches lose after a fault. The witness is a healthy member.
func (s *site) observeBranches(branches []*branch, witness *host) {
	began := time.Now()

	// An agent that answers from its cache does not learn of the new TTL.
	const showsChange = lookUpWeb + " +noshort +noall +answer | grep -w '77.IN'"
	change := "muster ctl --endpoints " + witness.URL() + " --command-timeout 1s service set web --dns-ttl 77"
	s.spawn(branches[0].host, "until "+change+"; do sleep 0.2; done")

	ticker := time.NewTicker(sampleInterval)
	defer ticker.Stop()
	fresh, failed := map[*branch]bool{}, map[*branch]bool{} // as of the previous sample
	for previous := time.Duration(0); previous < observationTime; {
		<-ticker.C
		listed := strings.Fields(witness.Await(lookUpWeb))
		elapsed := time.Since(began)
		for _, b := range branches {
			if !fresh[b] {
				_, err := b.Try(showsChange)
				fresh[b], b.stale = err == nil, elapsed
			}
			missing := !slices.Contains(listed, b.Addr)
			if missing {
				b.missing += elapsed - previous
			}
			failing := missing || !fresh[b] || !b.holdsLock()
			if failing || failed[b] {
				b.recovered = elapsed
			}
			failed[b] = failing
		}
		previous = elapsed
	}
}
