package agent

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
)

// registeredFile holds a format version, and names the pod that has passed the sidecar's probe.
const registeredFile = "pod-registered"

// sidecarProbe serves a sidecar's readiness probe. It fails until all of the pod's services are
// registered and healthy, so that a rollout waits for them. After that it always passes, because an
// outage of the cluster must not take running pods out of their Kubernetes Services.
type sidecarProbe struct {
	agent  *agent
	pod    string // includes the address, because a later pod may inherit the name and the volume
	passed atomic.Bool
}

func newSidecarProbe(a *agent) *sidecarProbe {
	p := &sidecarProbe{agent: a, pod: "v1 " + os.Getenv("POD_NAME") + " " + os.Getenv("POD_IP")}
	saved, err := os.ReadFile(a.cfg.path(registeredFile))
	p.passed.Store(err == nil && string(saved) == p.pod)
	return p
}

func (p *sidecarProbe) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if !p.passed.Load() && !p.isRegistered() {
		http.Error(w, "the pod is not registered yet: see 'muster agent status'", http.StatusServiceUnavailable)
		return
	}

	if p.passed.CompareAndSwap(false, true) {
		if err := os.WriteFile(p.agent.cfg.path(registeredFile), []byte(p.pod), 0o600); err != nil {
			p.agent.log.Warn("the pod will be unready if its sidecar restarts during an outage", "error", err)
		}
	}
	fmt.Fprintln(w, "ok")
}

func (p *sidecarProbe) isRegistered() bool {
	// The status may predate the pod's services, and is then ready without them.
	status := p.agent.registrar.Status()
	if !status.Ready || len(status.Registered) < len(p.agent.registrar.Services()) {
		return false
	}

	// The registrar does not know of the services that have invalid annotations.
	return !slices.ContainsFunc(p.agent.partStatuses(), func(s partStatus) bool {
		return s.Name == podSource && len(s.Problems) > 0
	})
}
