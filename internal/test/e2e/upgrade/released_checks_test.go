package upgrade

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/client/announced"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/sdk"
)

// This file records and opens the samples of a mistyped check, an incident's cause, the drains of
// two authors, and further fields of the registry. Release 0.10.0 added them to secureArchive.

const (
	checkedAgentAPI  = "127.0.0.1:8531"
	checkedConsulAPI = "127.0.0.1:8511"
	// The member stands in for the application.
	checkedConfig = `
endpoints: [` + plainMember + `]
max-stale: 800000h
lease-ttl: 1h
node: {name: h11, addr: 127.0.0.1}
dns-listen: ""
http-listen: [` + checkedAgentAPI + `]
consul-listen: [` + checkedConsulAPI + `]
services:
  - {name: typo, ports: {http: 3379}, checks: [{http: /health, interval: 1s, fall: 1}]}
  - {name: drained, ports: {http: 80}}
  - {name: proxy, ports: {http: 81}, checks: [{alias: drained}]}
`
	definedService = `{"ports": {"dns": "53,54/udp", "http": 3379},
		"checks": [{"http": "http://127.0.0.1:3379/health", "redirects": false, "hide_body": false}]}`
	externalNode = `{"Node": "rds", "Address": "10.0.9.1",
		"Service": {"Service": "db", "Port": 5432},
		"Checks": [{"CheckID": "ping", "Status": "passing", "Definition": {"TCP": "10.0.9.1:22"}},
			{"CheckID": "sql", "ServiceID": "db", "Status": "passing", "Definition": {"TCP": "10.0.9.1:5432"}}]}`
)

func sampleRef(service string) registry.Ref {
	return registry.Ref{NS: "default", Svc: service, ID: "h11-" + service}
}

func (s *secureSite) recordChecks() {
	m := s.plainServer("checked")
	cl := harness.Connect(s.T, plainMember)
	s.write("h11/agent.yaml", checkedConfig)
	h11 := s.agent("h11", "")
	s.awaitText(cl, registry.PassedKey("default", "typo"), "http-")
	h11.Kill()

	s.replace("h11/agent.yaml", "/health", "/helth")
	h11 = s.agent("h11", "")
	s.awaitText(cl, sampleRef("typo").HealthKey(), "mistyped")

	s.run(plainCtl + "service drain drained/h11-drained --by=ann --reason=disk")
	s.awaitText(cl, sampleRef("proxy").InstanceKey(), "follows_drain")
	s.run(plainCtl + "service drain drained/h11-drained --by=bob --maintenance")

	harness.MustRequest(s.T, "", "PUT", checkedAgentAPI+"/v1/agent/services/defined", definedService)
	harness.MustRequest(s.T, "", "PUT", checkedConsulAPI+"/v1/catalog/register", externalNode)
	harness.MustRequest(s.T, "", "PUT", checkedAgentAPI+"/v1/services/job/instances/h11-job",
		`{"endpoints": [{"addr": "127.0.0.1", "port": 80}], "ttl": "1h"}`)
	s.awaitText(cl, sampleRef("job").InstanceKey(), "node_assumed")
	cluster.Eventually(s.T, 2*time.Minute, time.Second, "the incident is recorded", s.hasIncidentOfCheck)

	s.recordReportedInstance(cl)
	h11.Kill()
	s.stop(m)
}

// recordReportedInstance saves a revision at which a setting's reader reports its own instance.
func (s *secureSite) recordReportedInstance(cl *clientv3.Client) {
	announced.Set(s, harness.Put(s.T, cl, sampleSetting, "1").Header.ClusterId, "job.default/h11-job")
	defer announced.Remove(s)
	client := harness.Must[*sdk.Client](s.T)(sdk.Open(s.Context(), sdk.Config{Endpoints: []string{plainMember}}))
	defer client.Close()

	reader, err := config.Open(s.Context(), config.Config[int]{Client: client, Key: sampleSetting})
	if err != nil {
		s.Fatal(err)
	}
	defer reader.Close()
	s.awaitText(cl, configrecord.ReportPrefix(sampleSetting), "h11-job")
	s.saveRevision(cl, "checked.revision")
}

// hasIncidentOfCheck reads the history's files, because a query omits an incident's cause and check.
func (s *secureSite) hasIncidentOfCheck() bool {
	for _, file := range harness.Must[[]string](s.T)(filepath.Glob(s.path("checked/history/incident-*"))) {
		for line := range strings.Lines(string(harness.Read(s.T, file))) {
			var e history.Event
			err := json.Unmarshal([]byte(line), &e)
			if err == nil && strings.Contains(e.Cause, "h11-typo") && e.Check == "http" {
				return true
			}
		}
	}
	return false
}

func (s *secureSite) openChecks() {
	if !s.hasIncidentOfCheck() {
		s.Error("no incident has its cause and check")
	}
	m := s.plainServer("checked --history-retention=800000h")
	s.run(plainCtl+wholeHistory+" --kind=incident", "typo")
	s.checkRegistryRecords(harness.Connect(s.T, plainMember))

	s.run(plainCtl+"service resume drained/h11-drained --by=bob", "ann")
	s.run(plainCtl+"service show drained", "DRAINING", "ann", "disk")

	h11 := s.agent("h11", "")
	h11.Await(s.T, harness.WaitTimeout, "agent is ready")
	harness.RequireText(s.T, harness.MustRequest(s.T, "", "GET", checkedAgentAPI+"/v1/agent/services", ""), "defined")
	harness.RequireText(s.T, harness.MustRequest(s.T, "", "GET", checkedConsulAPI+"/v1/health/node/rds", ""),
		`"TCP":"10.0.9.1:22"`, `"TCP":"10.0.9.1:5432"`)
	h11.Kill()
	s.stop(m)
}

func (s *secureSite) checkRegistryRecords(cl *clientv3.Client) {
	stored := func(prefix string) []byte {
		return harness.Get(s.T, cl, prefix, clientv3.WithPrefix(), s.atSavedRevision("checked.revision")).Kvs[0].Value
	}
	instance := func(service string) registry.Instance {
		ref := sampleRef(service)
		return harness.Must[registry.Instance](s.T)(registry.DecodeInstance(ref, stored(ref.InstanceKey())))
	}

	passed, err := hostrecord.Decode[hostrecord.Passed](stored(registry.PassedKey("default", "typo")))
	if err != nil || len(passed.Checks) != 1 {
		s.Errorf("the passed checks: got %+v, %v", passed, err)
	}
	h, err := registry.DecodeHealth(sampleRef("typo"), stored(sampleRef("typo").HealthKey()))
	if err != nil || !h.Answered || len(h.Mistyped) != 1 || !slices.Equal(h.Passed, passed.Checks) {
		s.Errorf("the health with a mistyped check: got %+v, %v", h, err)
	}

	if in := instance("proxy"); !in.FollowsDrain {
		s.Errorf("the instance with an alias check: got %+v", in)
	}
	if in := instance("job"); !in.NodeAssumed {
		s.Errorf("the instance with an unverified node: got %+v", in)
	}
	report, _ := configrecord.ParseReport(stored(configrecord.ReportPrefix(sampleSetting)))
	if report.Instances != "job.default/h11-job" {
		s.Errorf("the reader's report: got %+v", report)
	}
}
