package programs

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestDeadProgramsBecomeSuspectAndKeepTheirLeases(t *testing.T) {
	slot.Parallel(t)
	c := cluster.New(t, muster, cluster.Loopback, 1)
	pki := cluster.NewPKI(t, "m1")
	pki.Run(t, "issue", "client", "app")
	c.Secure(pki)
	c.StartAll(t)
	member, user := c.Members[0].URL(c.Members[0].Client), pki.User("app")
	o := observe(t, sdk.Config{Endpoints: []string{member}, TLS: user.Config(t)})
	secure := append(at(member), "MUSTER_CACERT="+user.CA, "MUSTER_CERT="+user.Cert, "MUSTER_KEY="+user.Key)
	agent, unix := cluster.FreeAddr(t), "unix://"+t.TempDir()+"/s"
	// The cluster has no authentication, so the agent must lend its certificate on the TCP port.
	flags := append(user.ClientFlags(""), "--endpoints="+member, "--allow-insecure")
	startAgent(t, "h1", agent+","+unix, nil, flags...)

	for route, env := range map[string][]string{"tls": secure, "agent": at(agent), "unix": at(unix)} {
		startPrograms(t, "healthy-"+route, 1, env)
		startPrograms(t, "tidy-"+route, 1, env).Terminate(t, timeout)
		startPrograms(t, "brief-"+route, 1, env)
		startPrograms(t, "stopped-"+route, 1, env).Terminate(t, timeout)
		for _, habit := range []string{"idle-", "busy-", "leader-"} {
			startPrograms(t, habit+route, 1, env).Kill()
		}
		for _, habit := range []string{"brief-", "stopped-", "idle-", "busy-", "leader-"} {
			o.await(t, habit+route, 1)
		}
		r, err := o.Get(t.Context(), "leader-"+route, sdk.WithPrefix())
		if err != nil || r.Count != 1 {
			t.Errorf("%s: the suspect leader has %d keys, %v; want its key to stay", route, r.Count, err)
		}
	}
	o.wantSpared(t, "healthy")
}

func TestADeathIsNoticedAfterAPasswordWasSetAgain(t *testing.T) {
	slot.Parallel(t)
	c := cluster.New(t, muster, cluster.Loopback, 1)
	c.StartAll(t)
	member, agent := c.Members[0].Client, cluster.FreeAddr(t)
	ctl := func(args ...string) {
		cmd := exec.CommandContext(t.Context(), muster, append([]string{"ctl", "--endpoints=" + member}, args...)...)
		cmd.Env, cmd.Stdin = []string{"HOME=" + t.TempDir()}, strings.NewReader("secret\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	ctl("user", "add", "root:secret")
	ctl("user", "grant-role", "root", "root")
	ctl("user", "add", "app:secret")
	ctl("role", "add", "app", "--for=app", "--services=web")
	ctl("user", "grant-role", "app", "app")
	ctl("auth", "enable")
	o := observe(t, sdk.Config{Endpoints: []string{member}, Username: "root", Password: "secret"})
	startAgent(t, "h1", agent, nil, "--endpoints="+member, "--user=root:secret")
	login := []string{"MUSTERCTL_USER=app", "MUSTERCTL_PASSWORD=secret"}
	direct := startPrograms(t, "app-direct", 1, append(at(member), login...))
	relayed := startPrograms(t, "app-relayed", 1, append(at(agent), login...))

	ctl("--user=root:secret", "user", "passwd", "app", "--interactive=false")
	direct.Kill()
	relayed.Kill()
	o.await(t, "app", 2)
}

func TestARelayThatEndsTakesNoProgramOut(t *testing.T) {
	slot.Parallel(t)
	c := cluster.New(t, muster, cluster.Loopback, 1)
	c.StartAll(t)
	member, agent := c.Members[0].Client, cluster.FreeAddr(t)
	o := observe(t, sdk.Config{Endpoints: []string{member}})
	relay := startAgent(t, "h1", agent, nil, "--endpoints="+member)
	balancer := cluster.StartProxy(t, member, agent)
	startPrograms(t, "healthy-relayed", 1, at(agent))
	for i, addr := range balancer.Endpoints {
		startPrograms(t, "healthy-balanced"+string(rune('a'+i)), 1, at(addr))
	}

	for name, event := range map[string]func(){
		"cut":  balancer.Cut,
		"term": func() { relay.Terminate(t, timeout) },
		"kill": func() { relay.Kill() },
	} {
		event()
		startPrograms(t, name, 1, at(member)).Kill() // a wrong mark would come no later than this one
		o.await(t, name, 1)
		if name != "cut" {
			relay.Restart(t)
		}
		startPrograms(t, "healthy-"+name, 1, at(agent))
	}
	o.wantSpared(t, "healthy")
}

func TestSidecarsBecomeSuspectBehindAnAgentAndWithTheirMember(t *testing.T) {
	slot.Parallel(t)
	c := cluster.New(t, muster, cluster.Loopback, 3)
	c.StartAll(t)
	o := observe(t, sdk.Config{Endpoints: []string{c.Members[0].Client}})
	agent := cluster.FreeAddr(t)
	startAgent(t, "h1", agent, nil, "--endpoints="+c.Members[0].Client)
	sidecar := func(name, endpoint string) *cluster.Daemon {
		return start(t, name, nil, muster, "registrar", "run", "--data-dir=data", "--name=web", "--addr=127.0.0.1",
			"--port=80", "--ttl=12s", "--node="+name, "--endpoints="+endpoint)
	}
	sidecar("healthy", c.Members[0].Client)
	relayed, orphan := sidecar("relayed", agent), sidecar("orphan", c.Members[2].Client)
	o.awaitInstances(t, 3)
	awaitStreams(t, c.Members[0], 3) // with that of the agent
	awaitStreams(t, c.Members[2], 1)

	relayed.Kill()
	o.await(t, "relayed", 1)
	c.Members[2].Signal(t, syscall.SIGKILL)
	orphan.Kill()
	o.await(t, "orphan", 1)
	o.wantSpared(t, "healthy")
	o.mu.Lock()
	defer o.mu.Unlock()
	if slices.Contains(o.removed, "orphan-web") {
		t.Error("the sidecar became suspect only when its lease expired")
	}
}

// awaitStreams waits until a member has accepted n streams, each of which it answers once.
func awaitStreams(t *testing.T, member *cluster.Server, n int) {
	t.Helper()
	answers := regexp.MustCompile(fmt.Sprintf(`(?m)^grpc_server_msg_sent_total\{grpc_method="Hold".* %d$`, n))
	cluster.Eventually(t, timeout, 50*time.Millisecond, "the member accepts the streams", func() bool {
		resp := must(http.Get(member.URL(member.Client) + "/metrics"))
		defer resp.Body.Close()
		return answers.Match(must(io.ReadAll(resp.Body)))
	})
}
