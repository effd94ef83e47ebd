package incidents

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

var notices = flag.Bool("notices", false, "run TestNotices")

const noticeLimit = 2 * time.Minute

// outages names the benchmark's incidents that leave web without a confirmed instance.
var outages = []string{"agents-crash", "wrong-check", "both-agents"}

// responses holds, by incident, what the paged person does. None of it repairs the service.
var responses = map[string]func(*site){
	"drained-failure": func(s *site) { muster{s}.ctl("node drain h1") },
	// The service is deregistered as it stops, and never starts again.
	"failed-restart": func(s *site) {
		s.write(s.hosts[0], "/etc/muster/agent.yaml", "services: []")
		s.hosts[0].Run("muster agent reload" + agentDataDir)
	},
}

func TestNotices(t *testing.T) {
	if !*notices {
		t.Skip("run `make notices`")
	}
	prereq.Programs(t, "prometheus", "prometheus-alertmanager")
	more := []incident{
		{name: "all-hosts", happen: func(s *site) { s.powerOff(s.hosts) }},
		{name: "only-host", hosts: 1, happen: func(s *site) { s.powerOff(s.hosts) }},
		{name: "drained-failure", hosts: 1, happen: func(s *site) { s.hosts[0].app.Kill() }},
		{name: "failed-restart", hosts: 1, happen: func(s *site) { s.hosts[0].app.Kill() }},
		{name: "only-host-drained", list: lossless, hosts: 1, happen: func(s *site) {
			muster{s}.ctl("node drain h1")
			s.powerOff(s.hosts)
		}},
	}

	for _, in := range slices.Concat(incidents, more) {
		outage := in.list == "" || slices.Contains(outages, in.name)
		if !outage && in.list != lossless {
			continue
		}
		t.Run(in.name, func(t *testing.T) {
			t.Parallel()
			cluster.WithNetwork(t, "", func(network *cluster.Production) {
				newSite(t, network, "muster", cmp.Or(in.hosts, 6)).checkNotices(in, outage)
			})
		})
	}
}

func (s *site) checkNotices(in incident, outage bool) {
	s.spawnSelf(s.client, "client balancer "+s.serviceName()) // keeps the CAs of the profile current
	received := s.startMonitoring()
	if in.prepare != nil {
		in.prepare(s)
	}
	in.happen(s)

	start, over := time.Now(), time.After(noticeLimit)
	for {
		select {
		case labels := <-received:
			switch {
			case labels["severity"] != "critical":
			case outage && labels["service"] == "web" && labels["team"] == "shop":
				s.t.Logf("%s arrived after %.0f s", labels["alertname"], time.Since(start).Seconds())
				if respond := responses[in.name]; respond != nil {
					respond(s)
					s.checkStillFiring()
				}
				return
			case labels["alertname"] == "MusterMemberDown" &&
				(in.name == "leader-killed" || in.name == "leader-frozen"):
			default:
				s.t.Errorf("unexpected notice %v", labels)
			}
		case <-over:
			if outage {
				s.t.Errorf("no critical notice named web within %v", noticeLimit)
			}
			return
		}
	}
}

// checkStillFiring requires the alert for web to outlast two scrapes and a drain delay. It queries
// Prometheus, because Alertmanager reports a resolution only after its group interval.
func (s *site) checkStillFiring() {
	const query = `curl -fsS 127.0.0.1:9090/api/v1/query -d 'query=ALERTS{service="web",team="shop"}'`
	for start := time.Now(); time.Since(start) < 45*time.Second; time.Sleep(3 * time.Second) {
		if got := s.client.Run(query); !strings.Contains(got, `"MusterServiceDown","alertstate":"firing"`) {
			s.t.Fatalf("the alert resolved %.0f s after the response: %s", time.Since(start).Seconds(), got)
		}
	}
}

// startMonitoring sets up Prometheus and Alertmanager as the guide does, and returns the labels of
// the alerts that their receiver gets.
func (s *site) startMonitoring() <-chan map[string]string {
	m, h := muster{s}, s.client
	m.ctl("role add prometheus --for metrics")
	m.ctl("user add prometheus:secret")
	m.ctl("user grant-role prometheus prometheus")
	m.ctl("service set web --meta team=shop")

	url, received := s.startReceiver()
	rules, err := os.ReadFile("../../../deploy/monitoring/alerts.yaml")
	s.check(err)
	s.write(h, "/home/alerts.yaml", string(rules))
	s.write(h, "/home/am.yaml", `
route: {receiver: pager, group_by: [alertname, service]}
receivers: [{name: pager, webhook_configs: [{url: "`+url+`"}]}]`)
	s.write(h, "/home/prometheus.yaml", `
rule_files: [alerts.yaml]
alerting: {alertmanagers: [{static_configs: [{targets: ["127.0.0.1:9093"]}]}]}
scrape_configs:
  - job_name: muster
    scrape_interval: 15s
    scheme: https
    tls_config: {ca_file: .config/muster/profiles/default/ca.crt}
    basic_auth: {username: prometheus, password: secret}
    static_configs: [{targets: ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]}]`)

	s.spawn(h, "exec prometheus-alertmanager --config.file=am.yaml --storage.path=am --cluster.listen-address=")
	s.spawn(h, "exec prometheus --config.file=prometheus.yaml --storage.tsdb.path=tsdb")
	const query = `curl -fsS 127.0.0.1:9090/api/v1/query -d 'query=muster_service_instances==%d' | grep healthy`
	h.Await(fmt.Sprintf(query, len(s.hosts)))
	return received
}

func (s *site) startReceiver() (url string, _ <-chan map[string]string) {
	received := make(chan map[string]string, 100)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		var notice struct {
			Alerts []struct{ Labels map[string]string }
		}
		if err := json.NewDecoder(q.Body).Decode(&notice); err != nil {
			s.t.Error(err)
		}
		for _, a := range notice.Alerts {
			received <- a.Labels
		}
	}))
	s.check(server.Listener.Close())
	var err error
	server.Listener, err = net.Listen("tcp", "10.0.0.100:0") // the test's address on the hosts' network
	s.check(err)
	server.Start()
	s.t.Cleanup(server.Close)
	return server.URL, received
}
