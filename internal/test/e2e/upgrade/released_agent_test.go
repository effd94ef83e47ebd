package upgrade

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const (
	// agentArchive holds the data directories of an agent and of two members that are connected by
	// a link.
	agentArchive = "agent.tar.gz"
	rootLogin    = "root:sesame"
	readerLogin  = "anne:secret"

	// max-stale is very large so that the recorded data stays usable however old it becomes.
	sampleAgentConfig = `
max-stale: 800000h
user: ` + rootLogin + `
node: {name: h1, addr: 10.0.0.1}
lease-ttl: 1h
etcd-prefixes: [config/]
services: [{name: web, ports: {http: 80}}]
templates:
  - dest: out
    contents: '{{key "config/limit"}} {{range service "expired"}}{{.Address}}{{end}}'
`
)

// A sampleSite consists of two data centers, named "us" and "eu". The first has an agent, and a
// link that replicates data from the second.
type sampleSite struct {
	us, eu *harness.Member
	agent  *harness.AgentHost
	link   *harness.Process
}

func newSampleSite(t *testing.T, dir string) *sampleSite {
	t.Helper()
	member := func(name string) *harness.Member {
		m := harness.NewMember(t, name, storedAt, "--initial-cluster="+name+"=http://127.0.0.1:2380",
			"--initial-cluster-token="+name, "--bcrypt-cost=4")
		m.Dir = filepath.Join(dir, name)
		return m
	}
	return &sampleSite{us: member("us"), eu: member("eu"), agent: harness.NewAgentHost(t, dir, sampleAgentConfig)}
}

func (s *sampleSite) startLink(t *testing.T) {
	t.Helper()
	s.link = harness.Start(t, program.NewOutput(), "", nil, harness.Muster, "link", "eu", "--endpoints",
		s.us.Client, "--user", rootLogin,
		"--from", s.eu.Client, "--keys", "/shared/=/eu/shared/", "--data-dir", t.TempDir())
}

// registerAt registers an instance over HTTP, and returns its lease.
func registerAt(t *testing.T, login string, m *harness.Member, service, addr, ttl string) string {
	t.Helper()
	var answer struct{ Lease string }
	body := fmt.Sprintf(`{"endpoints": [{"addr": %q, "port": 80}], "ttl": %q}`, addr, ttl)
	text := harness.MustRequest(t, login, "PUT", m.Client+"/v1/services/"+service+"/instances/a", body)
	if err := json.Unmarshal([]byte(text), &answer); err != nil {
		t.Fatal(err)
	}
	return answer.Lease
}

// checkLookups reads from each of the agent's caches. Some reads are made as a user whose
// credentials the agent has cached.
func (s *sampleSite) checkLookups(t *testing.T) {
	t.Helper()
	for name, addr := range map[string]string{
		"web.svc": "10.0.0.1", "mailer.svc": "10.0.0.1", "legacy.svc": "10.0.0.1", "db.svc.eu.dc": "10.2.0.1", "printer": "10.0.0.9",
	} {
		harness.AwaitAddresses(t, s.agent.DNS, name+".muster.internal", addr)
	}
	got := harness.MustRequest(t, readerLogin, "GET", s.agent.HTTP+"/v1/services/web", "")
	if !strings.Contains(got, "10.0.0.1") {
		t.Errorf("web over HTTP: %s", got)
	}
	if got := harness.MustCtl(t, s.agent.Etcd, "--user", readerLogin, "get", "config/limit", "--consistency=s",
		"--print-value-only"); got != "10\n" {
		t.Errorf("config/limit from the agent's copy: got %q, want 10", got)
	}
	if got := s.agent.Rendered(); got != "10 10.0.0.5" {
		t.Errorf("the template has rendered %q; want the key and the expired instance", got)
	}
}

// TestRecordReleasedAgentData saves every file that the agent and the link write. It runs only as
// part of `make record-release`.
func TestRecordReleasedAgentData(t *testing.T) {
	if compat.Recording() == "" {
		t.Skip("for releases: make record-release")
	}
	slot.Parallel(t)
	dir := t.TempDir()
	s := newSampleSite(t, dir)
	s.us.Start(t)
	s.eu.Start(t)
	for _, command := range []string{
		"dc name us", "put config/limit 10", "dns set printer.muster.internal A 10.0.0.9", "queue put jobs first", "topic publish news second",
		"user add " + rootLogin, "user grant-role root root", "user add " + readerLogin, "role add reader", "user grant-role anne reader",
		"role grant-permission reader read /muster/ --prefix", "role grant-permission reader read config/ --prefix", "auth enable",
	} {
		harness.MustCtl(t, s.us.Client, strings.Fields(command)...)
	}
	harness.MustCtl(t, s.eu.Client, "dc", "name", "eu")
	harness.MustCtl(t, s.eu.Client, "put", "/shared/a", "1")
	registerAt(t, "", s.eu, "db", "10.2.0.1", "1h")
	lease := registerAt(t, rootLogin, s.us, "expired", "10.0.0.5", "1h")
	s.startLink(t)
	s.agent.Start(t, harness.Muster, s.us.Client)
	harness.MustRequest(t, rootLogin, "PUT", s.agent.HTTP+"/v1/agent/services/mailer", `{"ports": {"smtp": 25}}`)
	harness.MustRequest(t, rootLogin, "PUT", s.agent.Consul+"/v1/agent/service/register",
		`{"Name": "legacy", "Port": 81, "Tags": ["v1"]}`)
	harness.MustRequest(t, rootLogin, "PUT", s.agent.Consul+"/v1/kv/flagged?flags=42", "x")
	harness.Eventually(t, "the template is rendered", func() bool { return s.agent.Rendered() == "10 10.0.0.5" })
	harness.MustRequest(t, rootLogin, "DELETE", s.us.Client+"/v1/leases/"+lease, "")
	harness.AwaitAddresses(t, s.agent.DNS, "expired.svc.muster.internal")
	cl := asUser(t, s.us.Client, "root", "sesame")
	harness.Eventually(t, "the link has copied the key", func() bool {
		return len(harness.Get(t, cl, "/eu/shared/a").Kvs) == 1
	})
	s.checkLookups(t)

	s.agent.Stop(t)
	s.link.Signal(t, syscall.SIGTERM)
	s.link.Wait(t, harness.WaitTimeout)
	s.us.Stop(t)
	s.eu.Stop(t)
	if err := pack(filepath.Join(compat.Folder(t), compat.Recording(), agentArchive), dir); err != nil {
		t.Fatal(err)
	}
}

func TestFilesOfEarlierAgentsAndLinksOpen(t *testing.T) {
	slot.Parallel(t)
	archives := harness.Must[[]string](t)(filepath.Glob(filepath.Join(compat.Folder(t), "*", agentArchive)))
	if len(archives) == 0 && compat.Recording() == "" {
		t.Fatal("no release has an " + agentArchive)
	}
	for _, archive := range archives {
		t.Run(filepath.Base(filepath.Dir(archive)), func(t *testing.T) {
			slot.Parallel(t)
			dir := t.TempDir()
			if err := unpack(archive, dir); err != nil {
				t.Fatal(err)
			}
			// Rename the template's state file for this test's directory. The file's name is a hash
			// of the absolute path of the template's destination.
			state := harness.Must[[]string](t)(filepath.Glob(filepath.Join(dir, "agent", "template-*.json")))[0]
			name := fmt.Sprintf("template-%.8x.json", sha256.Sum256([]byte(filepath.Join(dir, "out"))))
			if err := os.Rename(state, filepath.Join(dir, "agent", name)); err != nil {
				t.Fatal(err)
			}

			s := newSampleSite(t, dir)
			s.agent.Start(t, harness.Muster, s.us.Client)
			s.checkLookups(t) // served from the agent's saved data: the cluster is not running
			status, _ := harness.RequestAs(t, "anne:wrong", "GET", s.agent.HTTP+"/v1/services/web", "")
			if status == http.StatusOK {
				t.Error("the agent accepts a wrong password")
			}
			s.agent.Stop(t)
			s.checkResumption(t)
		})
	}
}

// checkResumption starts all programs, and checks that they resume from their stored state.
func (s *sampleSite) checkResumption(t *testing.T) {
	t.Helper()
	s.us.Start(t)
	s.eu.Start(t)
	cl := asUser(t, s.us.Client, "root", "sesame")
	identities := func() map[string]string {
		found := map[string]string{}
		for _, kv := range harness.Get(t, cl, "", clientv3.WithPrefix()).Kvs {
			if key := string(kv.Key); strings.Contains(key, "/inst/") && !strings.Contains(key, "/later/") || key == "/eu/shared/a" {
				found[key] = fmt.Sprintf("created at %d with lease %x", kv.CreateRevision, kv.Lease)
			}
		}
		return found
	}
	before := identities()
	registerAt(t, "", s.eu, "later", "10.2.0.2", "1h")
	harness.MustCtl(t, s.eu.Client, "put", "/shared/b", "2")
	harness.Put(t, cl, "config/limit", "20")
	s.startLink(t)
	s.agent.Start(t, harness.Muster, s.us.Client)

	harness.AwaitAddresses(t, s.agent.DNS, "later.svc.eu.dc.muster.internal", "10.2.0.2")
	harness.Eventually(t, "the link copies a new key", func() bool {
		return len(harness.Get(t, cl, "/eu/shared/b").Kvs) == 1
	})
	harness.Eventually(t, "the template has the new value and the expired instance", func() bool {
		return s.agent.Rendered() == "20 10.0.0.5"
	})
	harness.Eventually(t, "the agent is ready", func() bool {
		return harness.RunProgram(t, nil, "", harness.Muster, "agent", "status", "--ready", "--data-dir",
			filepath.Join(s.agent.Dir, "agent")).Code == 0
	})
	if after := identities(); len(before) != 5 || !maps.Equal(before, after) {
		t.Errorf("registrations and replicas were\n%v\nand are now\n%v", before, after)
	}
	for url, want := range map[string]string{
		s.agent.HTTP + "/v1/agent/services":   `"mailer"`,
		s.agent.Consul + "/v1/agent/services": `"legacy"`,
		s.agent.Consul + "/v1/kv/flagged":     `"Flags":42`,
	} {
		if got := harness.MustRequest(t, rootLogin, "GET", url, ""); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s in it", url, got, want)
		}
	}
	if got := harness.MustCtl(t, s.us.Client, "--user", rootLogin, "queue", "take",
		"jobs"); !strings.Contains(got, "first") {
		t.Errorf("the queue's item: got %q, want first", got)
	}
	if got := harness.MustCtl(t, s.us.Client, "--user", rootLogin, "topic", "subscribe", "news", "--from=oldest",
		"--count=1"); got != "second\n" {
		t.Errorf("the topic's message: got %q, want second", got)
	}
}
