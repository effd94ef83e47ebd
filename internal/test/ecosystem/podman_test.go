package ecosystem

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func (p *podman) flag() string { return "--docker-host=tcp://" + p.proxy.Listener.Addr().String() }

// The test registers a hundred services from ten containers, or from a hundred containers with
// -all. Half of the containers use the labels of the Registrator project.
func TestLostContainerEventsLeaveNoStaleInstances(t *testing.T) {
	slot.Parallel(t)
	engine, h := startPodman(t), newSourceHost(t)
	engine.faults = rand.New(rand.NewPCG(1, 2))
	n := 10
	if *all {
		n = 100
	}
	ids, services := make([]string, n), make([][]string, n)
	h.start(nil, engine.flag(), "--docker-resync=2s")
	for c := range n {
		labels, ports := map[string]string{}, map[int]int{}
		for port := 1 + c; port <= 100; port += n {
			if c%2 == 0 {
				labels[fmt.Sprintf("muster.s%d.port", port)] = fmt.Sprint(port)
			} else {
				labels[fmt.Sprintf("SERVICE_%d_NAME", port)] = fmt.Sprint("s", port)
			}
			ports[port], services[c] = 20000+port, append(services[c], fmt.Sprintf("s%d:%d PASSING", port, 20000+port))
		}
		ids[c] = engine.create(fmt.Sprint("c", c), labels, ports)
		engine.simulate(ids[c], "start", "")
	}
	h.awaitInstances(slices.Concat(services...)...)

	// All containers stop, and the first four fifths of them start again.
	for c, id := range ids {
		engine.simulate(id, "kill", "15")
		engine.simulate(id, "die", "")
		if c < n*4/5 {
			engine.simulate(id, "start", "")
		}
	}
	h.awaitInstances(slices.Concat(services[:n*4/5]...)...)

	// An operator drains an instance. The agent is killed, misses changes, and restarts while the
	// container engine is down.
	drained := registry.Ref{NS: "default", Svc: "s1", ID: "h1-c0-s1"}
	if _, err := registry.SetOverride(t.Context(), h.client, drained,
		registry.Override{Admin: registry.AdminDrain}, time.Hour); err != nil {
		t.Fatal(err)
	}
	services[0][0] = "s1:20001 DRAINING"
	h.agent.Kill()
	engine.call("DELETE", "/containers/"+ids[1], nil)
	engine.simulate(ids[n-1], "start", "")
	engine.locked(func() { engine.away = true })
	h.start(nil, engine.flag(), "--docker-resync=2s", "--service=marker")
	h.reports("! engine at")
	h.awaitInstances(append(slices.Concat(services[:n*4/5]...), "marker PASSING")...)
	engine.locked(func() { engine.away = false })
	services[1] = []string{"marker PASSING"}
	h.awaitInstances(append(slices.Concat(services[:n*4/5]...), services[n-1]...)...)

	engine.proxy.CloseClientConnections()
	for _, id := range slices.Delete(ids, 1, 2) {
		engine.call("DELETE", "/containers/"+id, nil)
	}
	h.awaitInstances("marker PASSING")
}

func TestEventsAloneRegisterDrainAndRemoveAContainer(t *testing.T) {
	slot.Parallel(t)
	engine, h := startPodman(t), newSourceHost(t)
	engine.simulate(engine.create("typo", map[string]string{"muster.prot": "80"}, nil), "start", "")
	h.start(nil, engine.flag(), "--docker-resync=1h", "--service={name: beside, checks: [{container: web}]}")
	h.reports(`container typo: service "typo": "prot" is unknown`)
	waitUntil(t, time.Minute, "the agent follows events", func() (so bool) {
		engine.locked(func() { so = len(engine.streams) > 0 })
		return so
	})
	web := engine.create("web", map[string]string{"muster.enable": "true"}, map[int]int{80: 20080})
	engine.simulate(web, "start", "")
	h.awaitInstances("beside PASSING", "web:20080 PASSING")
	engine.simulate(web, "kill", "1")
	engine.simulate(web, "health_status", "unhealthy")
	h.awaitInstances("beside CRITICAL", "web:20080 CRITICAL")
	engine.simulate(web, "health_status", "healthy")
	h.awaitInstances("beside PASSING", "web:20080 PASSING")
	engine.simulate(web, "kill", "15")
	h.awaitInstances("beside PASSING", "web:20080 DRAINING")
	engine.call("DELETE", "/containers/"+web, nil) // Podman itself emits this event
	h.awaitInstances("beside CRITICAL")
}

// The files, labels and Prometheus configuration are those of docs/guides/services.md.
func TestTwentyServicesAreRegisteredCheckedResolvedAndScraped(t *testing.T) {
	requireAll(t)
	prometheus, engine, h := prereq.Program(t, "prometheus"), startPodman(t), newSourceHost(t)
	dir, resolver := t.TempDir(), cluster.FreeAddr(t)
	h.start(nil, engine.flag(), "--services-dir="+dir, "--dns-listen="+resolver, "--http-listen=127.0.0.1:0")
	var want []string
	var requests sync.Map
	for i := range 20 {
		name := fmt.Sprint("s", i)
		server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) { requests.Store(name+q.URL.Path, true) }))
		defer server.Close()
		port := server.Listener.Addr().(*net.TCPAddr).Port
		want = append(want, fmt.Sprintf("%s:%d PASSING", name, port))
		if i < 10 {
			write(t, dir, name+".yaml", fmt.Sprintf("{name: %s, ports: {http: %d}, checks: [{http: /health}]}", name, port))
		} else {
			engine.simulate(engine.create(name, map[string]string{"muster.name": name, "muster.check.http": "/health"}, map[int]int{80: port}), "start", "")
		}
	}
	h.awaitInstances(want...)
	config := "global: {scrape_interval: 1s}\n" + strings.Replace(codeBlockIn(t, "guides/services.md", "yaml"), "127.0.0.1:8521", h.address("http-listen"), 1)
	launch(t, h.dir, nil, prometheus, "--config.file="+write(t, h.dir, "prometheus.yml", config), "--web.listen-address="+cluster.FreeAddr(t), "--storage.tsdb.path=tsdb")
	for i := range 20 {
		name := fmt.Sprint("s", i)
		waitUntil(t, 2*time.Minute, name+" is checked, resolved and scraped", func() bool {
			_, checked := requests.Load(name + "/health")
			_, scraped := requests.Load(name + "/metrics")
			return checked && scraped && len(lookup(t, resolver, name+".svc.muster.internal.", dns.TypeSRV).Answer) == 1
		})
	}
}

func TestAContainerReportsItsTTLCheckUnderConsulsID(t *testing.T) {
	requireAll(t)
	engine, h := startPodman(t), newSourceHost(t)
	labels := map[string]string{"SERVICE_NAME": "web", "SERVICE_ID": "w1", "SERVICE_CHECK_TTL": "10m"}
	engine.simulate(engine.create("web", labels, map[int]int{80: 20080}), "start", "")
	h.start(nil, engine.flag(), "--consul-listen=127.0.0.1:0")
	port := consulPort{t: t, addr: h.address("consul-listen")}
	port.expect(`GET agent/checks => 200 "CheckID":"service:w1"`)
	port.expect(`GET agent/services => 200 "Address":"127.0.0.1"`)
	port.expect("PUT agent/check/pass/service:w1 => 200")
	h.awaitInstances("web:20080 PASSING")
	port.expect("PUT agent/check/fail/service:w1:ttl => 200") // the ID in earlier releases
	h.awaitInstances("web:20080 CRITICAL")
}
