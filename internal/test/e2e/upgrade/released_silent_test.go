package upgrade

import (
	"fmt"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// This file records and opens the samples of hosts that have gone silent. Release 0.6.0 added them
// to secureArchive, and 0.8.0 a replaced instance.

const (
	// A long suspect time keeps the kept instance usable however old it becomes.
	silentMember = "silent --suspect-time=800000h"
	frozenAddr   = "10.0.0.6"
	frozenConfig = "endpoints: [" + plainMember + "]\nlease-ttl: 10s\nnode: {name: h6, addr: " + frozenAddr + "}\n" +
		"services: [{name: last, ports: {http: 8080}}, {name: db, ports: {http: 8080}, tags: [primary, a]}]\n"
	failingConfig = "endpoints: [" + plainMember + "]\nnode: {name: h7, addr: 10.0.0.7}\n" +
		"services: [{name: failing, ports: {http: 80}, checks: [{tcp: '127.0.0.1:1', interval: 1s, fall: 100}]}]\n"
	failingChecks = "h7/agent/lease.json.checks"
)

// recordSilentHosts leaves a member that has seen h6 freeze until its lease expired, and h7 die
// while its check was failing.
func (s *secureSite) recordSilentHosts() {
	m := s.plainServer(silentMember)
	cl := harness.Connect(s.T, plainMember)
	awaitKeys := func(prefix string) {
		harness.Eventually(s.T, prefix+" exists", func() bool {
			return harness.Get(s.T, cl, prefix, clientv3.WithPrefix()).Count > 0
		})
	}
	s.write("h6/agent.yaml", frozenConfig)
	s.write("h7/agent.yaml", failingConfig)
	h6, h7 := s.agent("h6", ""), s.agent("h7", "")

	awaitKeys(keyspace.Instances + "default/last/")
	awaitKeys(keyspace.Instances + "default/db/")
	awaitKeys(hostrecord.HostKey("h6"))
	h6.Signal(s.T, syscall.SIGSTOP)
	awaitKeys(keyspace.Kept)
	awaitKeys(hostrecord.VanishedKey("default", "last"))
	h6.Kill()
	s.recordReplacement(cl)

	harness.Eventually(s.T, "the check has failed repeatedly", func() bool { return s.savedFailures() >= 5 })
	h7.Kill()
	awaitKeys(keyspace.Suspects)
	s.stop(m)
}

// recordReplacement lets another primary take some lookups from the kept instance of db.
func (s *secureSite) recordReplacement(cl *clientv3.Client) {
	harness.MustRequest(s.T, "", "PUT", plainMember+"/v1/services/db/instances/new",
		`{"endpoints": [{"name": "http", "addr": "10.0.0.9", "port": 80}], "tags": ["primary", "b"], "ttl": "1h"}`)
	cluster.Eventually(s.T, 2*time.Minute, time.Second, "the replacement is recorded", func() bool {
		return s.hasReplacement(cl)
	})
}

// hasReplacement reports whether the records of h6 and its kept instance show that db has recovered.
func (s *secureSite) hasReplacement(cl *clientv3.Client) bool {
	ref := registry.Ref{NS: "default", Svc: "db", ID: "h6-db"}
	record := harness.Must[*kept.Record](s.T)(kept.Decode(ref, harness.Get(s.T, cl, kept.Key(ref)).Kvs[0].Value))
	stored := harness.Get(s.T, cl, hostrecord.HostKey("h6")).Kvs[0]
	host := harness.Must[hostrecord.Host](s.T)(hostrecord.Decode[hostrecord.Host](stored.Value))
	return len(record.Replacements) == 1 && record.Replacements[0].ID == "new" && slices.Contains(host.Recovered, "db")
}

// savedFailures returns the number of consecutive failures in the history of h7's check.
func (s *secureSite) savedFailures() int {
	match := regexp.MustCompile(`failures\\":(\d+)`).FindStringSubmatch(s.read(failingChecks))
	if match == nil {
		return 0
	}
	return harness.Must[int](s.T)(strconv.Atoi(match[1]))
}

// startApplication adds an address to the network namespace, and listens on its port 8080.
func (s *secureSite) startApplication(addr string) net.Listener {
	out, err := exec.Command("ip", "address", "replace", addr+"/32", "dev", "lo").CombinedOutput()
	if err != nil {
		s.Fatalf("%v: %s", err, out)
	}
	return harness.Must[net.Listener](s.T)(net.Listen("tcp", addr+":8080"))
}

func (s *secureSite) openSilentHosts(release string) {
	defer s.startApplication(frozenAddr).Close()

	// A cluster on loopback would not probe the application.
	m := s.plainServer(silentMember + " --dns-listen=127.0.0.1:8606 --allow-insecure " +
		"--listen-client-urls=http://0.0.0.0:3379 --advertise-client-urls=http://" + frozenAddr + ":3379")
	harness.AwaitAddresses(s.T, "127.0.0.1:8606", "last.svc.muster.internal", frozenAddr) // the kept instance
	cl := harness.Connect(s.T, plainMember)
	s.checkSilenceRecords(cl)
	if hasAuditors(release) && !s.hasReplacement(cl) {
		s.Error("the records of h6 have lost the replacement of db")
	}

	before := s.savedFailures()
	h7 := s.agent("h7", "")
	harness.Eventually(s.T, "the check has run", func() bool { return s.savedFailures() != before })
	if after := s.savedFailures(); after < before {
		s.Errorf("the check has counted %d failures, want more than the saved %d", after, before)
	}
	h7.Kill()
	s.stop(m)
}

// checkSilenceRecords decodes what the member wrote about h6 and h7.
func (s *secureSite) checkSilenceRecords(cl *clientv3.Client) {
	host, err := hostrecord.Decode[hostrecord.Host](harness.Get(s.T, cl, hostrecord.HostKey("h6")).Kvs[0].Value)
	if err != nil || host.Lost.IsZero() || host.History == "" || !host.EarlyDetection {
		s.Errorf("the record of the lost host: got %+v, %v", host, err)
	}
	stored := harness.Get(s.T, cl, hostrecord.VanishedKey("default", "last"))
	if v, err := hostrecord.Decode[hostrecord.Vanished](stored.Kvs[0].Value); err != nil || v.Node != "h6" {
		s.Errorf("the record of the vanished service: got %+v, %v", v, err)
	}

	// The mark of h6 has ended with its lease, so only earlier revisions have it.
	var marks string
	for rev := stored.Header.Revision; rev > 0; rev-- {
		for _, kv := range harness.Get(s.T, cl, keyspace.Suspects, clientv3.WithPrefix(), clientv3.WithRev(rev)).Kvs {
			m := suspicion.Decode(kv.Value)
			marks += fmt.Sprintf("early=%t overdue=%t heard=%t\n", m.Early, m.Overdue, !m.Heard.IsZero())
		}
	}
	harness.RequireText(s.T, marks, "early=true overdue=true heard=true", "early=true overdue=false heard=true")
}
