package smoke

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const timeout = 30 * time.Second

var muster string

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}

func TestKeysServicesAndLocksSurviveAKilledLeader(t *testing.T) {
	slot.Parallel(t)
	s := &site{t, cluster.New(t, muster, "127.0.0.1", 3)}
	s.StartAll(t)
	s.requireOutput("put colour red", "OK")

	app, err := net.Listen("tcp", "127.0.0.1:0")
	s.check(err)
	defer app.Close()
	agentDNS := cluster.FreeAddr(t)
	s.start("agent", "--data-dir", t.TempDir(), "--dns-listen", agentDNS, "--node-name", "host",
		"--node-addr", "127.0.0.1", "--service", fmt.Sprint("web:", app.Addr().(*net.TCPAddr).Port))
	s.awaitAddresses(agentDNS, "127.0.0.1")

	holder := s.start("ctl", "lock", "job", "--ttl", "60")
	holder.Await(t, timeout, "job/")

	s.killLeader()
	s.requireOutput("get colour --print-value-only", "red")
	s.requireOutput("del colour", "1")
	s.requireOutput("get colour", "")

	const job, taken = "lock job --no-wait echo ran", "exit status 75"
	if out, err := s.ctl(job); err == nil || !strings.Contains(err.Error(), taken) {
		t.Fatalf("a second holder printed %q and ended with %v, want %s", out, err, taken)
	}
	holder.Terminate(t, timeout)
	s.requireOutput(job, "ran")

	s.awaitAddresses(agentDNS, "127.0.0.1")
	s.check(app.Close())
	s.awaitAddresses(agentDNS, "")
}

// A site is a cluster that a test uses as an operator would.
type site struct {
	t *testing.T
	*cluster.Cluster
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) await(try func() error) {
	s.t.Helper()
	s.check(cluster.Poll(s.t.Context(), timeout, 20*time.Millisecond, try))
}

func (s *site) endpoints() string { return "--endpoints=" + strings.Join(s.Endpoints(), ",") }

// start runs a command of the binary until the test ends.
func (s *site) start(command string, args ...string) *cluster.Daemon {
	d := cluster.NewDaemon(command)
	d.Attach(s.t)
	s.check(d.Exec(append([]string{muster, command, s.endpoints()}, args...)...))
	return d
}

func (s *site) ctl(command string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()

	var stderr strings.Builder
	args := fmt.Sprintf("ctl %s --dial-timeout=%v --command-timeout=%[2]v %s", s.endpoints(), timeout, command)
	cmd := exec.CommandContext(ctx, muster, strings.Fields(args)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", command, err, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (s *site) requireOutput(command, want string) {
	s.t.Helper()
	got, err := s.ctl(command)
	s.check(err)
	if got != want {
		s.t.Fatalf("%s printed %q, want %q", command, got, want)
	}
}

// killLeader kills the leader, removes it from s.Members, and waits until the others serve again.
func (s *site) killLeader() {
	s.await(func() error {
		out, err := s.ctl("endpoint status -w json")
		s.check(err)
		var endpoints []struct {
			Endpoint string
			Status   struct {
				Leader uint64
				Header struct {
					ID uint64 `json:"member_id"`
				}
			}
		}
		s.check(json.Unmarshal([]byte(out), &endpoints))

		for _, e := range endpoints {
			if e.Status.Leader == e.Status.Header.ID {
				i := slices.Index(s.Endpoints(), e.Endpoint)
				s.Members[i].Kill()
				s.Members = slices.Delete(s.Members, i, i+1)
				return nil
			}
		}
		return fmt.Errorf("no leader: %s", out)
	})
	s.AwaitServing(s.t)
}

// awaitAddresses waits until the agent and all members give the wanted DNS answer for the service web.
func (s *site) awaitAddresses(agent, want string) {
	s.t.Helper()
	servers := []string{agent}
	for _, m := range s.Members {
		servers = append(servers, m.DNS)
	}

	for _, server := range servers {
		s.await(func() error {
			reply, err := dns.Exchange(new(dns.Msg).SetQuestion("web.svc.muster.internal.", dns.TypeA), server)
			if err != nil {
				return err
			}

			var got []string
			for _, record := range reply.Answer {
				got = append(got, dns.Field(record, 1))
			}
			if strings.Join(got, " ") != want || reply.Rcode == dns.RcodeServerFailure {
				return fmt.Errorf("want %q from %s, got:\n%v", want, server, reply)
			}
			return nil
		})
	}
}
