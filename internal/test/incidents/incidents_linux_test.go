package incidents

import (
	"os/exec"
	"slices"
	"syscall"
	"time"
)

// An incident is something that happens to a site.
type incident struct {
	list, name, title string
	musterOnly        bool
	hosts             int // the number of hosts with the service; 0 means six
	// prepare, which may be nil, runs before the measurement, and happen at its start.
	prepare, happen func(*site)
}

// The lists of incidents, and the headings of their tables.
const (
	compared   = "compared"
	lossless   = "lossless"
	reported   = "reported"
	small      = "small"
	containers = "containers"
	generated  = "generated"

	selfRegistered = "programs"
)

var headings = map[string]string{
	compared:   "Compared with Consul",
	lossless:   "No request may be lost",
	reported:   "Reported without a goal",
	small:      "Small services",
	containers: "Sidecars and agents",
	generated:  "Generated",

	selfRegistered: "Programs and agents",
}

// Nothing that fails is restarted or repaired, unless the incident says so.
var incidents = []incident{
	{list: compared, name: "app-crash", title: "An application crashes", happen: func(s *site) { s.hosts[0].app.Kill() }},
	{list: compared, name: "host-killed", title: "A host's processes are killed", happen: func(s *site) { killHosts(s.hosts[:1]) }},
	{list: compared, name: "host-silent", title: "A host falls silent", happen: func(s *site) {
		s.check(exec.Command("ip", "link", "set", "v"+s.hosts[0].Name, "nomaster").Run()) // detach it from the bridge
	}},
	{list: compared, name: "third-killed", title: "Two of the six hosts die", happen: func(s *site) { killHosts(s.hosts[:2]) }},
	{
		list: compared, name: "replaced", title: "All instances are replaced without deregistration",
		prepare: func(s *site) { s.addHosts(6) },
		happen:  func(s *site) { killHosts(s.hosts[:6]) },
	},
	{list: compared, name: "agents-crash", title: "The six agents crash", happen: func(s *site) { killUnits(s.hosts) }},
	{list: compared, name: "cut-off", title: "Four hosts are cut off from the servers for 45 s", happen: func(s *site) {
		heal := s.cut(s.hosts[:4])
		time.Sleep(45 * time.Second)
		heal()
	}},
	{list: compared, name: "quorum-lost", title: "The quorum is lost", prepare: putLeaderFirst, happen: func(s *site) { killUnits(s.servers[:2]) }},
	{list: compared, name: "servers-lost", title: "All servers are lost", happen: func(s *site) { killUnits(s.servers) }},
	// The goal is a loss of under 3 s.
	{list: compared, name: "wrong-check", title: "A wrong check is deployed everywhere", happen: deployWrongCheck},

	{list: lossless, name: "deployment", title: "A rolling deployment with drains", happen: deployInTurn},
	{list: lossless, name: "reboot", title: "A drained reboot", happen: func(s *site) {
		h := s.hosts[0]
		s.shutDown(h)
		h.app.Kill()
		time.Sleep(20 * time.Second)
		h.Launch()
		time.Sleep(2 * time.Second) // applications usually start more slowly than the agent
		s.startApp(h)
		s.finishBoot(h)
	}},
	// The client host's agent runs on, because only systemd keeps its port open during a restart.
	{list: lossless, name: "agents-restart", title: "The six agents restart in turn, as for an upgrade", happen: func(s *site) { restartInTurn(s, s.hosts, time.Second) }},
	{list: lossless, name: "agent-crash", title: "One agent crashes", happen: func(s *site) { killUnits(s.hosts[:1]) }},
	{list: lossless, name: "servers-restart", title: "The servers restart in turn", happen: func(s *site) { restartInTurn(s, s.servers, 5*time.Second) }},
	{list: lossless, name: "leader-killed", title: "The leader is killed", prepare: putLeaderFirst, happen: func(s *site) { killUnits(s.servers[:1]) }},
	{list: lossless, name: "leader-frozen", title: "The leader is frozen", prepare: putLeaderFirst, happen: func(s *site) { s.servers[0].Signal(syscall.SIGSTOP) }},
	{list: lossless, name: "rotation", title: "A CA rotation", musterOnly: true, happen: func(s *site) { muster{s}.rotateCAs() }},
	{list: lossless, name: "restore", title: "A restore", prepare: (*site).backUp, happen: (*site).restore},

	{list: reported, name: "app-hang", title: "An application hangs", happen: func(s *site) { s.hang(s.hosts[:1]) }},
	{list: reported, name: "app-flap", title: "An application is down for 15 s of every 30 s", happen: func(s *site) {
		for range 3 {
			s.hosts[0].app.Kill()
			time.Sleep(15 * time.Second)
			s.startApp(s.hosts[0])
			time.Sleep(15 * time.Second)
		}
	}},
	{list: reported, name: "most-killed", title: "Four of the six hosts die", happen: func(s *site) { killHosts(s.hosts[:4]) }},
	{
		list: reported, name: "wrong-check-protected", musterOnly: true,
		title:   "A wrong check is deployed everywhere, with `--protect-threshold 0.01`",
		prepare: func(s *site) { muster{s}.protectService() },
		happen:  deployWrongCheck,
	},
	{list: reported, name: "one-returns", title: "The six agents crash, and one returns", happen: func(s *site) {
		killUnits(s.hosts)
		time.Sleep(35 * time.Second)
		s.hosts[0].Start()
	}},

	{
		list: small, name: "three-of-five", title: "Three of five hosts die", hosts: 5,
		happen: func(s *site) { s.powerOff(s.hosts[:3]) },
	},
	{
		list: small, name: "one-of-three", title: "One of three applications hangs", hosts: 3,
		happen: func(s *site) { s.hang(s.hosts[:1]) },
	},
	{
		list: small, name: "both-agents", title: "Both agents of a service on two hosts crash", hosts: 2,
		happen: func(s *site) { killUnits(s.hosts) },
	},

	// With agents, the host's agent dies with its application, as a sidecar does.
	{
		list: containers, name: "container-killed", title: "A container is killed",
		happen: func(s *site) { killHosts(s.hosts[:1]) },
	},
	{
		list: containers, name: "power-lost", title: "A host loses power",
		happen: func(s *site) { s.powerOff(s.hosts[:1]) },
	},

	{
		list: selfRegistered, name: "program-killed", title: "A program is killed",
		happen: func(s *site) { s.hosts[0].app.Kill() },
	},
	{
		list: selfRegistered, name: "program-host-lost", title: "A host loses power",
		happen: func(s *site) { s.powerOff(s.hosts[:1]) },
	},
	{list: selfRegistered, name: "program-deployed", title: "A rolling deployment", happen: deployInTurn},
	{
		list: selfRegistered, name: "program-host-drained", title: "A host is drained and switched off",
		happen: func(s *site) {
			s.shutDown(s.hosts[0])
			s.powerOff(s.hosts[:1])
		},
	},
}

// runsOn reports whether the incident can happen to the named system.
func (in incident) runsOn(system string) bool {
	return measures(system, in.list) && (system == "muster" || !in.musterOnly)
}

// measures reports whether the named system takes part in a list of incidents.
func measures(system, list string) bool {
	only, limited := map[string]string{"sidecars": containers, "programs": selfRegistered}[system]
	return !limited || list == only
}

func deployInTurn(s *site) {
	for _, h := range s.hosts {
		s.drain(h)
		h.app.Kill()
		time.Sleep(2 * time.Second)
		s.startApp(h)
		s.resume(h)
	}
}

func deployWrongCheck(s *site) {
	for _, h := range s.hosts {
		s.deployCheck(h, "/missing")
	}
}

// powerOff detaches the hosts from the network, and kills their processes.
func (s *site) powerOff(hosts []*host) {
	for _, h := range hosts {
		s.check(exec.Command("ip", "link", "set", "v"+h.Name, "nomaster").Run())
	}
	killHosts(hosts)
}

func (s *site) hang(hosts []*host) {
	for _, h := range hosts {
		s.check(h.app.Cmd.Process.Signal(syscall.SIGSTOP))
	}
}

// killHosts kills the hosts' processes. Their kernels go on refusing connections.
func killHosts(hosts []*host) {
	for _, h := range hosts {
		h.Kill()
		if h.app != nil {
			h.app.Kill()
		}
	}
}

func killUnits(hosts []*host) {
	for _, h := range hosts {
		h.Kill()
	}
}

func restartInTurn(s *site, hosts []*host, pause time.Duration) {
	for _, h := range hosts {
		s.stop(h)
		h.Start()
		time.Sleep(pause)
	}
}

// putLeaderFirst reorders the servers, so that finding the leader does not delay the incident.
func putLeaderFirst(s *site) {
	i := slices.Index(s.servers, s.leader())
	s.servers[0], s.servers[i] = s.servers[i], s.servers[0]
}
