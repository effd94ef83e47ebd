package incidents

import (
	"syscall"
	"time"
)

// programs is a secure cluster whose applications register themselves with discovery.Serve, through
// their hosts' agents. It supports only the incidents in the list selfRegistered.
type programs struct{ muster }

func newPrograms(s *site) system {
	s.application = "program"
	return programs{muster{s}}
}

func (p programs) startServers() {
	p.muster.startServers()
	p.ctl("role add web --for app --services web")
	p.ctl("host-group add fleet --services web --local-role web")
}

func (p programs) startHost(h *host) {
	p.site.write(h, "/etc/muster/agent.yaml", "etcd-listen: 127.0.0.1:2379")
	h.Configure("MUSTER_ENROLL_TOKEN=" + p.ctl("token create --for agent --group fleet"))
	h.Start()
	p.site.startApp(h)
}

// drain only stops the application, which drains itself.
func (p programs) drain(h *host) {
	p.site.check(h.app.Cmd.Process.Signal(syscall.SIGTERM))
	if !h.app.ExitsWithin(time.Minute) {
		p.site.t.Fatalf("the application on %s does not stop", h.Name)
	}
}

func (p programs) resume(*host) {}
