package members

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// awaitText returns the unit's notifications up to the first that contains text.
func (s supervised) awaitText(t *testing.T, text string) (all string) {
	t.Helper()
	s.socket.SetReadDeadline(time.Now().Add(harness.WaitTimeout))
	for buf := make([]byte, 4096); !strings.Contains(all, text); {
		n, _, err := s.read(buf)
		if err != nil {
			t.Fatalf("no notification has %q: %v\n%s\n%s", text, err, all, harness.Tail(s.Log()))
		}
		all += string(buf[:n]) + "\n"
	}
	return all
}

func TestOnlyAPermanentFaultAfterTheBootFailsTheUnit(t *testing.T) {
	slot.Parallel(t)
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for _, c := range []struct {
		unit, setting, state, reason string
		code                         int
	}{
		{"muster-agent", "MUSTER_LOG_LEVEL=loud", "running", "loud", 78},
		{"muster-agent", "MUSTER_LOG_LEVEL=loud", "starting", "loud", 1},
		{"muster-agent", "MUSTER_METRICS_LISTEN=" + busy.Addr().String(), "running", "in use", 78},
		{"muster-agent", "MUSTER_METRICS_LISTEN=192.0.2.1:1", "running", "cannot assign", 1},
		{"muster", "MUSTER_LOG_LEVEL=loud", "running", "loud", 78},
		{"muster", harness.HoldAt(harness.LowHold), "running", "too low", 78},
		{"muster", "MUSTER_LISTEN_CLIENT_URLS=http://" + busy.Addr().String(), "running", "in use", 78},
		{"muster", "MUSTER_WALDIR=wal", "running", "rename it to MUSTER_WAL_DIR", 78},
		{"muster", "MUSTER_NAME=m1 # first", "running", "ends in a comment", 78},
		{"muster-agent", "MUSTER_NODENAME=h1", "running", "rename it to MUSTER_NODE_NAME", 78},
		{"muster-agent", "MUSTER_NODE_NAME=“h1”", "running", "typographic quote", 78},
		{"muster-backup", "MUSTER_BACKUP_RETAINS=1d", "running", "rename it to MUSTER_BACKUP_RETAIN", 78},
		{"muster-backup", "MUSTER_BACKUP_RETAIN=long", "running", "long", 78},
	} {
		h := newUnitHost(t)
		h.write(t, "/etc/muster/agent.yaml", "endpoints: ['"+harness.FreePort(t)+"']\ndns-listen: "+h.dns)
		text := harness.ReadFile(t, unitDir+"/"+c.unit+".service")
		s := startUnit(t, text, c.setting+"\nMUSTER_LISTEN_PEER_URLS=http://"+harness.FreePort(t)+"\n"+
			harness.SystemIs(t, c.state), h.paths()...)
		said := s.awaitText(t, c.reason)
		code := s.Wait(t, harness.WaitTimeout).ExitCode()
		if code != c.code || !strings.Contains(text, "\nRestartPreventExitStatus=78\n") {
			t.Errorf("%+v: the exit code is %d", c, code)
		}
		if strings.Count(said, "FDSTORE=1") != strings.Count(said, "FDSTOREREMOVE=1") {
			t.Errorf("%+v: systemd keeps sockets that nothing reads:\n%s", c, said)
		}
	}
}

func TestAMemberWithoutAQuorumIsReadyOnlyDuringTheBoot(t *testing.T) {
	slot.Parallel(t)
	start := func(state string) supervised {
		peer := "http://" + harness.FreePort(t)
		return startUnit(t, harness.ReadFile(t, unitDir+"/muster.service"),
			"MUSTER_NAME=m1\nMUSTER_INITIAL_CLUSTER=m1="+peer+",m2=http://"+harness.FreePort(t)+
				"\nMUSTER_LISTEN_PEER_URLS="+peer+"\nMUSTER_LISTEN_CLIENT_URLS=http://"+harness.FreePort(t)+
				"\nMUSTER_DNS_LISTEN="+harness.FreePort(t)+"\n"+harness.SystemIs(t, state), newUnitHost(t).paths()...)
	}
	booting, running := start("starting"), start("running")
	said := running.awaitText(t, "waiting for a majority")
	booting.awaitText(t, "READY=1")
	booting.awaitText(t, "WATCHDOG=1")
	for range 5 {
		said += running.awaitText(t, "WATCHDOG=1")
	}
	if strings.Contains(said, "READY=1") {
		t.Errorf("a rolling restart would go on:\n%s", said)
	}
}

func TestTheDNSPortsOwnerDoesNotDependOnTheStartOrder(t *testing.T) {
	slot.Parallel(t)
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m := p.AddHost("m1", "10.0.0.1")
		m.Configure("MUSTER_INIT=10.0.0.1")
		m.Start()
		m.Run("muster ctl token create --for agent > token; cp /etc/muster/server.env base.env")
		startAgent := func(flags string) {
			m.Run("muster agent --enroll-file token --data-dir agent " + flags + " > agent.log 2>&1 & echo $! > pid")
			m.Await("grep 'agent is ready' agent.log")
		}
		stopAgent := func() {
			m.Run("kill $(cat pid)")
			m.Await("! test -e /proc/$(cat pid)/fd/0")
		}
		awaitOwner := func(agent bool) {
			t.Helper()
			condition := map[bool]string{true: "grep ^dns-listen", false: "grep 'not served'"}[agent]
			m.Await("muster agent status --data-dir agent | " + condition + "; dig @127.0.0.1 -p 8600 +time=1 muster.internal SOA | grep NOERROR")
		}
		for _, c := range []struct {
			member, agent string
			agentWins     bool
		}{
			{"", "--dns-listen 127.0.0.1:8600", true}, // also enrolls beside the member
			{"", "", false},
			{"", "--dns-forward 10.0.0.9", true},
			{"MUSTER_DNS_FORWARD=10.0.0.9", "--dns-listen 127.0.0.1:8600", false},
			{"MUSTER_DNS_LISTEN=0.0.0.0:8600", "", false},
		} {
			t.Logf("%+v", c)
			m.Stop()
			m.Run("cp base.env /etc/muster/server.env")
			m.Configure(c.member)
			m.Start()
			startAgent(c.agent)
			awaitOwner(c.agentWins)
			m.Stop()
			awaitOwner(true)
			m.Start()
			awaitOwner(c.agentWins)
			stopAgent()
			m.Await("dig @127.0.0.1 -p 8600 +time=1 muster.internal SOA | grep NOERROR")
		}
		startAgent("--dns-forward 10.0.0.9")
		m.Await("muster agent status --data-dir agent | grep '!.*does not forward'")
		stopAgent()
		startAgent("--dns-only-passing")
		m.Await("muster agent status --data-dir agent | grep '!.*gives other answers'")
	})
}

func TestAnotherProgramKeepsTheDNSPortUntilItIsClaimed(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3")
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m := p.AddHost("m1", "10.0.0.1")
		start := func(name, command, ready string) {
			m.Run(command + " > " + name + ".log 2>&1 & echo $! > " + name + ".pid")
			m.Await("grep '" + ready + "' " + name + ".log")
		}
		stop := func(name string) {
			m.Run("kill $(cat " + name + ".pid)")
			m.Await("! test -e /proc/$(cat " + name + ".pid)/fd/0")
		}
		const (
			other  = "python3 -um http.server -b 127.0.0.1 8600"
			agent  = "muster agent --enroll-file token --data-dir agent"
			isFree = `for _ in $(seq 15); do test -z "$(ss -Hlnut 'sport = 8600')"; sleep 0.1; done`
			serves = "dig @127.0.0.1 -p 8600 +time=1 muster.internal SOA | grep NOERROR"
		)

		start("other", other, "Serving")
		m.Configure("MUSTER_INIT=10.0.0.1")
		m.Start()
		m.Run("muster ctl token create --for agent > token")
		start("agent", agent, "agent is ready")
		stop("other")
		m.Run(isFree)

		stop("agent")
		m.Stop()
		m.Start()
		start("agent", agent, "agent is ready")
		m.Run(isFree + "; muster agent status --data-dir agent | grep 'claim.*--dns-listen 127.0.0.1:8600'")

		// One claim is enough for the whole host.
		stop("agent")
		start("agent", agent+" --dns-listen 127.0.0.1:8600", "agent is ready")
		m.Await(serves + "; ! test -e " + cluster.DataDir + "/foreign-dns")
		stop("agent")
		m.Await(serves)
	})
}
