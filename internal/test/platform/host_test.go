//go:build linux

package platform

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
)

// A host runs an agent, which registers one instance of each of the host's services.
type host struct {
	*process
	services  []string
	addr      string
	endpoints []string
	password  string
	leaseTTL  time.Duration
	// usesPassword means that the agent logs in with its password instead of its certificate.
	usesPassword bool
	// follow is the agent's --follow setting.
	follow catalog.Scope

	dns, http, consul, etcd string
	control                 *http.Client

	// dead means that the host is down, and its instances with it.
	dead bool
	// left means that the agent was drained and then stopped.
	left bool
	// stuck says whether a fault other than those below must be listed as a problem of the agent.
	stuck need
	// forbidden names a service whose only instance the agent may not register.
	forbidden string
	// lockedOut means that the agent cannot write, so its healthy instances may expire.
	lockedOut bool
	// recordRefused means that the agent may not have written its host record since a refusal.
	recordRefused bool
	// badFiles means that the services directory has files that cannot be loaded.
	badFiles bool
	// reloadIncomplete means that the last reload found files that cannot be loaded. The agent's
	// status reports the problem until the next reload.
	reloadIncomplete bool
}

func (w *world) newHost(name string, services ...string) *host {
	h := &host{
		process:  w.newProcess(name, "agent", "--config="+name+"/agent.yaml"),
		services: services, addr: w.instanceAddress(), endpoints: w.local.endpoints(),
		leaseTTL: 15 * time.Second, password: password, usesPassword: name == "h2", follow: w.scopeOf(len(w.processes)),
		dns: w.listenAddress(), http: w.listenAddress(), consul: w.listenAddress(), etcd: w.listenAddress(),
	}
	h.control = &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", w.path(name+"/data/agent.sock"))
	}}}
	w.onClose(h.control.CloseIdleConnections)
	if w.enrolled() {
		h.endpoints, h.usesPassword = nil, false // the token and the identity list the members
	} else {
		w.issue(name, certificateTime)
	}
	return h
}

// scopeOf returns the --follow setting of the nth process. In a mixed run, the hosts alternate, and
// the next seed gives each host the other setting.
func (s scenario) scopeOf(n int) catalog.Scope {
	if *followFlag == "used" || *followFlag == "mixed" && (s.seed+uint64(n))%2 == 1 {
		return catalog.FollowUsed
	}
	return catalog.FollowAll
}

// lost reports whether the cluster must consider the host lost. An agent that is locked out has a
// failing instance, so it must let its lease end.
func (h *host) lost() bool { return h.dead || h.lockedOut }

// configure writes the configuration files of h's agent. The node name and the user in those files
// are taken from the argument, which may be a different host.
func (h *host) configure(as *host) {
	w := h.w
	config := map[string]any{
		"data-dir": w.path(h.name + "/data"), "services-dir": w.path(h.name + "/services"),
		"node-name": as.name, "node-addr": h.addr, "lease-ttl": h.leaseTTL.String(),
		"dns-listen": h.dns, "http-listen": h.http, "consul-listen": h.consul, "etcd-listen": h.etcd, "etcd-prefixes": "config/",
	}
	if h.endpoints != nil {
		config["endpoints"] = h.endpoints
	}
	config["follow"] = h.follow
	certificate := as.name
	if as.usesPassword {
		certificate = "nobody"
		config["user"], config["password-file"] = as.name, w.path(h.name+"/password")
		w.write(h.name+"/password", as.password)
	}
	if w.enrolled() {
		config["enroll-file"] = w.path(as.tokenFile())
	} else {
		config["cacert"], config["cert"], config["key"] = w.path("tls/ca.crt"), w.path("tls/"+certificate+".crt"), w.path("tls/"+certificate+".key")
	}
	var templates []map[string]any
	for _, q := range queries {
		t := map[string]any{"contents": q.template(), "dest": h.rendered(q), "on_empty": "render"}
		templates = append(templates, t)
	}
	config["templates"] = templates
	text, err := json.MarshalIndent(config, "", "  ")
	w.must(err)
	w.write(h.name+"/agent.yaml", string(text))
	for _, service := range h.services {
		id := as.name + "-" + service
		// A probe times out after one interval, so the check survives a stall of a busy machine for 4 s.
		// Only a fall above the default keeps the first timeout from moving traffic.
		w.write(h.serviceFile(service), fmt.Sprintf(
			"{name: %s, id: %s, ports: {http: 80}, "+
				"checks: [{http: 'http://%s/%[2]s', interval: 1s, rise: 1, fall: 4}]}",
			service, id, w.healthAddress()))
	}
}

func (h *host) serviceFile(name string) string { return h.name + "/services/" + name + ".yaml" }

func (h *host) rendered(q query) string { return h.w.path(h.name + "/" + q.name + ".out") }

// start starts the agent. During startup it repeatedly asks the agent for the anchor service, a
// service that never changes (see doc.go). The agent must never report that service as absent.
func (h *host) start() {
	h.configure(h)
	h.process.start()
	h.dead = false
	h.w.expect(h.name+" starts", func() error {
		for range 10 {
			for _, p := range h.w.probes {
				if p.at == h.process {
					h.w.checkAnchor(p)
				}
			}
			h.w.pause(5 * time.Millisecond)
		}
		_, err := h.status()
		return err
	})
}

func (h *host) restart() {
	h.stop()
	h.start()
}

// reload applies the host's settings as an operator would. It restarts the agent if the reload is
// refused.
func (h *host) reload() {
	h.w.logf("reload %s", h.name)
	h.configure(h)
	_, err := h.w.command("agent", "reload", "--data-dir="+h.name+"/data")
	h.reloadIncomplete = h.badFiles
	if h.badFiles {
		if err == nil || !strings.Contains(err.Error(), "reloaded only in part") {
			h.w.must(fmt.Errorf("a reload beside bad files must be reported as incomplete; got %w", err))
		}
		return
	}
	if err != nil && strings.Contains(err.Error(), "restart") {
		h.restart()
		return
	}
	h.w.must(err)
}

type agentStatus struct {
	Parts []struct {
		Name     string
		Problems []string
		Details  json.RawMessage
	}
}

// status returns the data that `muster agent status` shows, without starting a process.
func (h *host) status() (s agentStatus, err error) {
	r, err := call(h.w.ctx, h.control, http.MethodPost, "http://localhost/status", "")
	if err != nil {
		return s, err
	}
	return s, json.Unmarshal(r.body, &s)
}

// instanceState matches the status lines about failing, starting and drained instances.
var instanceState = regexp.MustCompile(`/http is failing|its first passing check|: drain until `)

// problems returns the problems in the status. It omits those about the state of an instance, which
// are not faults of the platform.
func (s agentStatus) problems() []string {
	var all []string
	for _, part := range s.Parts {
		all = append(all, part.Problems...)
	}
	return slices.DeleteFunc(all, instanceState.MatchString)
}

// templateState returns the state of the template that writes dest.
func (s agentStatus) templateState(dest string) (string, error) {
	for _, part := range s.Parts {
		var files []struct{ Dest, State string }
		if part.Name != "templates" || json.Unmarshal(part.Details, &files) != nil {
			continue
		}
		for _, f := range files {
			if f.Dest == dest {
				return f.State, nil
			}
		}
	}
	return "", errors.New("the status does not list the template")
}

// reports returns an error unless the agent's status has a problem that contains text.
func (h *host) reports(text string) error {
	s, err := h.status()
	if err == nil && !slices.ContainsFunc(s.problems(), func(p string) bool { return strings.Contains(p, text) }) {
		return fmt.Errorf("got the problems %q, want one that contains %q", s.problems(), text)
	}
	return err
}

var problemMetric = regexp.MustCompile(`(?m)^muster_agent_problems\{.*\} [1-9]`)

// expectProblem requires that the agent's status has a problem that contains text, and that the
// agent's metrics count a problem.
func (h *host) expectProblem(text string) {
	h.w.expect("the status of "+h.name+" shows the problem", func() error {
		if err := h.reports(text); err != nil {
			return err
		}
		r, err := call(h.w.ctx, h.w.plain, http.MethodGet, "http://"+h.http+"/metrics", "")
		if err == nil && !problemMetric.Match(r.body) {
			return errors.New("muster_agent_problems is 0")
		}
		return err
	})
}
