package upgrade

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
)

// This file records and opens the samples of agents in Kubernetes: h8 serves a node, and h9 is a
// pod's sidecar. Release 0.7.0 added them to secureArchive, and 0.8.0 a pod with a readiness gate.

const (
	samplePods = `{"metadata": {"resourceVersion": "1"}, "items": [{
		"metadata": {"namespace": "default", "name": "cart", "uid": "0123456789",
			"annotations": {"muster.name": "cart", "muster.port": "8080"}},
		"status": {"phase": "Running", "podIP": "10.0.8.1",
			"conditions": [{"type": "ContainersReady", "status": "True"}]}}]}`
	// gatedPod is an event for a pod of the same service, whose gate has the given status.
	gatedPod = `{"type": "MODIFIED", "object": {
		"metadata": {"namespace": "default", "name": "gated", "uid": "9876543210", "resourceVersion": "2",
			"annotations": {"muster.name": "cart", "muster.port": "8080"}},
		"spec": {"restartPolicy": "Always", "readinessGates": [{"conditionType": "example.org/lb"}]},
		"status": {"phase": "Running", "podIP": "10.0.8.3", "containerStatuses": [{"state": {}}],
			"conditions": [{"type": "ContainersReady", "status": "True"},
				{"type": "example.org/lb", "status": %q}]}}}`
	sidecarProbeAddr = "127.0.0.1:8539"
)

// podAgent starts an agent with a pod's variables and service account.
func (s *secureSite) podAgent(name, args string) *harness.Process {
	const mountAccount = "mount -t tmpfs tmpfs /var/run && mkdir -p /var/run/secrets/kubernetes.io && " +
		"cp -r ../serviceaccount /var/run/secrets/kubernetes.io"
	env := append(harness.HomeEnv(s.dir), "KUBERNETES_SERVICE_HOST=127.0.0.1", "KUBERNETES_SERVICE_PORT=6443",
		"NODE_NAME=h8", "POD_NAMESPACE=default", "POD_NAME="+name, "POD_IP=10.0.8.2")
	script := mountAccount + ` && exec "$0" agent --config=agent.yaml --data-dir=agent ` + args

	p := harness.Start(s.T, program.NewOutput(), filepath.Join(s.dir, name), env, "unshare", "-m",
		"sh", "-c", script, harness.Muster)
	s.started = append(s.started, p)
	return p
}

// startPodSidecar starts h9, and waits until its readiness probe passes.
func (s *secureSite) startPodSidecar() *harness.Process {
	p := s.podAgent("h9", "--kubernetes-annotations=annotations --expire-with-lease --metrics-listen="+sidecarProbeAddr)
	harness.Eventually(s.T, "the sidecar is ready", func() bool {
		r, err := http.Get("http://" + sidecarProbeAddr + "/registered")
		if err != nil {
			return false
		}
		defer r.Body.Close()
		return r.StatusCode == http.StatusOK
	})
	return p
}

// servePods serves samplePods, and then a pod whose gate passes and fails. It writes a service
// account that trusts the server.
func (s *secureSite) servePods() *httptest.Server {
	list := func(w http.ResponseWriter, r *http.Request) {
		if !r.URL.Query().Has("watch") {
			fmt.Fprint(w, samplePods)
		} else if r.URL.Query().Get("resourceVersion") == "1" {
			fmt.Fprintf(w, gatedPod+gatedPod, "True", "False")
		}
	}
	api := &httptest.Server{
		Listener: harness.Must[net.Listener](s.T)(net.Listen("tcp", "127.0.0.1:6443")),
		Config:   &http.Server{Handler: http.HandlerFunc(list), ReadHeaderTimeout: harness.WaitTimeout},
	}
	api.StartTLS()

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw})
	s.write("serviceaccount/ca.crt", string(ca))
	s.write("serviceaccount/token", "sample")
	return api
}

func (s *secureSite) recordPodAgents() {
	defer s.startApplication("10.0.8.1").Close()
	defer s.servePods().Close()
	m := s.plainServer("pods")
	for _, n := range []int{8, 9} {
		s.write(fmt.Sprintf("h%d/agent.yaml", n), fmt.Sprintf(secureAgentConfig, n)+"endpoints: ["+plainMember+"]\n")
	}
	s.write("h9/annotations", "muster.name=\"pay\"\nmuster.port=\"80\"\n")

	h8, h9 := s.podAgent("h8", "--kubernetes"), s.startPodSidecar()
	harness.AwaitAddresses(s.T, "127.0.0.1:8608", "cart.svc.muster.internal", "10.0.8.1")
	s.awaitFile("h8/agent/pod-services.json")
	harness.Eventually(s.T, "h8 has saved that the gate is no longer true", func() bool {
		saved := s.read("h8/agent/pod-services.json")
		return strings.Contains(saved, "PassedGates") && strings.Contains(saved, `"False"`)
	})
	h8.Kill()
	h9.Kill()
	s.stop(m)
}

// openPodAgents starts h9 without a member and h8 without an API server, so both need their files.
func (s *secureSite) openPodAgents(release string) {
	s.startPodSidecar().Kill()

	defer s.startApplication("10.0.8.1").Close()
	m := s.plainServer("pods")
	h8 := s.podAgent("h8", "--kubernetes")
	want := "services from the pods of h8: 1"
	if hasAuditors(release) {
		want = "services from the pods of h8: 2"
		defer s.startApplication("10.0.8.3").Close() // only its gate keeps it out of lookups
	}
	harness.Eventually(s.T, "h8 has resumed its pods", func() bool {
		status := s.start("", "agent status --data-dir=h8/agent")
		status.Wait(s.T, harness.WaitTimeout)
		return strings.Contains(status.Log(), want)
	})
	if hasAuditors(release) {
		harness.Eventually(s.T, "the gate keeps its pod out", func() bool {
			return strings.Contains(s.run(plainCtl+"service show cart"), "example.org/lb is no longer true")
		})
	}
	harness.AwaitAddresses(s.T, "127.0.0.1:8608", "cart.svc.muster.internal", "10.0.8.1")
	h8.Kill()
	s.stop(m)
}
