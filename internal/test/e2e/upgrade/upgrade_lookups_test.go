package upgrade

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

const lookupWriterConfig = `
node: {name: %s, addr: %s, locality: {zone: a}}
services:
  - {name: web, ports: {http: 80, admin: 81}, tags: [v2], meta: {team: shop}}
  - {name: db, ns: shop, addr: "fd00::7", ports: {sql: 5432}}
`

// releasedQueries must each have an answer. The names below eu.dc are replicated by the link.
var releasedQueries = []string{
	"A web.svc", "SRV web.svc", "SRV _admin._tcp.web.svc", "TXT us1-web.web.default.svc", "A v2.tag.web.svc", "A us1-web.web.default.svc", "AAAA db.shop.svc",
	"A legacy.svc", "SRV legacy.svc", "A legacy.service", "A primary.legacy.service", "A us1.node", "A printer",
	"A web.svc.eu.dc", "SRV legacy.svc.eu.dc", "AAAA db.shop.svc.eu.dc",
}

// checkReleasedLookups records what the programs of a release resolve on two linked clusters of that
// release. They must resolve the same after each part of the site has been upgraded.
func checkReleasedLookups(t *testing.T, old string) {
	us, eu := harness.NewMember(t, "us", "--allow-insecure"), harness.NewMember(t, "eu", "--allow-insecure")
	members, writers := []*harness.Member{us, eu}, map[*harness.Member]*harness.AgentHost{}
	// register starts a member's agent, and defines a service in Consul's terms.
	register := func(m *harness.Member, binary string) {
		writers[m].Start(t, binary, m.Client)
		harness.MustRequest(t, "", "PUT", writers[m].Consul+"/v1/agent/service/register",
			`{"Name": "legacy", "ID": "legacy:1", "Port": 82, "Tags": ["primary"],
			"Meta": {"a": "b"}, "Weights": {"Passing": 7, "Warning": 1}, "Check": {"CheckID": "beat", "TTL": "1h", "Status": "passing"}}`)
	}
	for i, m := range members {
		m.Program = old
		m.Start(t)
		harness.MustCtl(t, m.Client, "dc", "name", m.Name)
		writers[m] = harness.NewAgentHost(t, t.TempDir(),
			fmt.Sprintf(lookupWriterConfig, m.Name+"1", fmt.Sprint("10.0.2.", i+1)))
		register(m, old)
	}
	harness.MustCtl(t, us.Client, "dns", "set", "printer.muster.internal", "A", "10.0.0.9")
	startLink := func(binary string) *harness.Process {
		env := []string{"MUSTER_LINK_DATA_DIR=" + t.TempDir()}
		return harness.Start(t, program.NewOutput(), "", env, binary,
			"link", "eu", "--endpoints", us.Client, "--from", eu.Client)
	}
	link := startLink(old)
	want := lookUpWith(t, old, us, func(answers string) bool { return !strings.Contains(answers, ": []") })
	round := 0
	check := func(stage string) {
		t.Log(stage)
		// A new service shows that the link works, and that it has passed on all earlier changes.
		round++
		registerAt(t, "", eu, fmt.Sprint("round", round), "10.0.3.1", "1h")
		harness.AwaitAddresses(t, us.DNS, fmt.Sprintf("round%d.svc.eu.dc.muster.internal", round), "10.0.3.1")
		lookUpWith(t, old, us, func(answers string) bool { return answers == want })
	}

	for _, m := range members {
		m.Program = harness.Muster
		restartWith(t, m, harness.HoldAt(int(harness.Metric(t, m, "muster_cluster_feature_level"))))
	}
	check("upgraded members that hold their level")
	for _, m := range members {
		writers[m].Stop(t)
		register(m, harness.Muster)
	}
	check("services that upgraded agents registered")
	for _, m := range members {
		restartWith(t, m)
		awaitLatestLevel(t, m)
		writers[m].Stop(t)
		register(m, harness.Muster)
	}
	check("the latest level")
	link.Signal(t, syscall.SIGTERM)
	link.Wait(t, harness.WaitTimeout)
	startLink(harness.Muster)
	check("an upgraded link")
}

// lookUpWith starts an agent and a DNS server of the given binary, with empty caches, and returns
// their answers once accept does.
func lookUpWith(t *testing.T, binary string, m *harness.Member, accept func(answers string) bool) (answers string) {
	t.Helper()
	agent, address := harness.NewAgentHost(t, t.TempDir(), "node: {name: reader, addr: 10.0.2.9}"), harness.FreePort(t)
	agent.Start(t, binary, m.Client)
	defer agent.Stop(t)
	server := harness.Start(t, program.NewOutput(), "", nil, binary, "dns", "--endpoints",
		m.Client, "--listen", address)
	defer server.Kill()
	err := cluster.Poll(t.Context(), harness.WaitTimeout, 50*time.Millisecond, func() error {
		var b strings.Builder
		for _, query := range releasedQueries {
			fmt.Fprintf(&b, "agent, %[1]s: %[2]q\ndns, %[1]s: %[3]q\n",
				query, recordsOf(agent.DNS, query), recordsOf(address, query))
		}
		for _, path := range []string{"web?passing", "legacy?passing&tag=primary", "legacy?passing&dc=eu"} {
			var entries []struct {
				Node    struct{ Node, Address string }
				Service struct {
					ID, Address string
					Port        int
					Tags        []string
					Meta        map[string]string
				}
			}
			_, text := harness.RequestAs(t, "", "GET", agent.Consul+"/v1/health/service/"+path, "")
			_ = json.Unmarshal([]byte(text), &entries) // an error leaves no entries
			fmt.Fprintf(&b, "consul, %s: %v\n", path, entries)
		}
		if answers = b.String(); !accept(answers) {
			return fmt.Errorf("unexpected answers:\n%s", answers)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return answers
}

// recordsOf returns the sorted data of the records for a query such as "A web.svc".
func recordsOf(server, query string) (records []string) {
	kind, name, _ := strings.Cut(query, " ")
	c := dns.Client{Timeout: time.Second}
	if r, _, err := c.Exchange(new(dns.Msg).SetQuestion(name+".muster.internal.", dns.StringToType[kind]), server); err == nil {
		for _, rr := range r.Answer {
			records = append(records, strings.TrimPrefix(rr.String(), rr.Header().String()))
		}
	}
	slices.Sort(records)
	return records
}
