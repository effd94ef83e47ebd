package upgrade

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/process/dnsport"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// This file records and opens the samples of a host that is moving from Consul.

const movingHostAPI = "127.0.0.1:8505"

// recordMovingHost leaves a host with a copied service, a service in maintenance, and a DNS port that
// belongs to another program.
func (s *secureSite) recordMovingHost() {
	holder := harness.Must[net.PacketConn](s.T)(net.ListenPacket("udp", dnsport.Default))
	defer holder.Close()

	s.saveToken("token", "--for=agent --services=*")
	s.write("h5/agent.yaml", "node: {name: h5, addr: 10.0.0.5}\nconsul-listen: ["+movingHostAPI+"]\n"+
		"services-dir: consul.d\n")
	s.write("h5/consul.d/paused.json", `{"service": {"name": "paused", "port": 80}}`)
	h5 := s.agent("h5", "--enroll-file=../token")
	s.awaitMovingHost("/v1/agent/services", "paused")

	const pause = "/v1/agent/service/maintenance/paused?enable=true&reason=repair"
	harness.MustRequest(s.T, readerLogin, "PUT", movingHostAPI+pause, "")
	s.write("h5/consul/serf/local.snapshot", "")
	s.write("h5/consul/services/orders", `{"Service": {"ID": "orders"}}`)
	s.copyFromConsul(`{"orders": {"ID": "orders", "Service": "orders", "Port": 82}}`, `copied service "orders"`)
	s.awaitFile("h5/agent/foreign-dns")
	s.stop(h5)
}

// openMovingHost reads the samples. No other agent may have the default DNS port.
func (s *secureSite) openMovingHost() {
	h5 := s.agent("h5", "--max-stale=800000h")
	s.awaitMovingHost("/v1/agent/checks", "repair")
	h5.Await(s.T, harness.WaitTimeout, "has used this address")

	if err := os.Remove(filepath.Join(s.dir, "h5/consul/services/orders")); err != nil {
		s.Fatal(err)
	}
	s.copyFromConsul("{}", `removed service "orders"`)
	s.stop(h5)
}

func (s *secureSite) awaitMovingHost(path, want string) {
	s.Helper()
	harness.Eventually(s.T, "h5 is ready", func() bool {
		return s.start("", "agent status --ready --data-dir=h5/agent").Wait(s.T, harness.WaitTimeout).Success()
	})
	harness.Eventually(s.T, path+" has "+want, func() bool {
		_, got := harness.RequestAs(s.T, readerLogin, "GET", movingHostAPI+path, "")
		return strings.Contains(got, want)
	})
}

// copyFromConsul copies the given list of services once, which must print want. It serves the list
// itself, so that the samples also open on machines without Consul.
func (s *secureSite) copyFromConsul(services, want string) {
	s.Helper()
	routes := http.NewServeMux()
	routes.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") })
	routes.HandleFunc("/v1/agent/services", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, services) })
	consul := &httptest.Server{
		Listener: harness.Must[net.Listener](s.T)(net.Listen("tcp", "127.0.0.1:8500")),
		Config:   &http.Server{Handler: routes, ReadHeaderTimeout: harness.WaitTimeout},
	}
	consul.Start()
	defer consul.Close()

	s.run("from-consul copy h5/consul --data-dir=h5/agent --once", want)
}
