package members

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"go.yaml.in/yaml/v4"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A unitHost runs the shipped units with their files under a directory.
type unitHost struct {
	root, dns string
}

func newUnitHost(t *testing.T) unitHost {
	t.Helper()
	h := unitHost{t.TempDir(), harness.FreePort(t)}
	if err := os.MkdirAll(h.root+"/etc/muster", 0o700); err != nil {
		t.Fatal(err)
	}
	return h
}

func (h unitHost) paths() []string {
	return []string{
		"/usr/bin/muster", harness.Muster, "/var/lib/", h.root + "/var/lib/", "/var/backups/", h.root + "/var/backups/",
		"/etc/muster/", h.root + "/etc/muster/", "%i", "us",
	}
}

func (h unitHost) write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(h.root, path), []byte(strings.NewReplacer(h.paths()...).Replace(text)), 0o600); err != nil {
		t.Fatal(err)
	}
}

// start runs a unit with the given environment file, and waits until it is ready.
func (h unitHost) start(t *testing.T, unit, environment string) supervised {
	t.Helper()
	s := startUnit(t, harness.ReadFile(t, unitDir+"/"+unit), environment+"\nMUSTER_DNS_LISTEN="+h.dns, h.paths()...)
	s.awaitNotify(t, "READY=1")
	return s
}

// startMember runs muster.service with the sample server.env, in which it enables one setting.
func (h unitHost) startMember(t *testing.T, name, client, setting, value string) {
	t.Helper()
	h.start(t, "muster.service", replaceLineStart(t, harness.ReadFile(t, unitDir+"/server.env"), "#"+setting, value)+
		"MUSTER_NAME="+name+"\nMUSTER_LISTEN_CLIENT_URLS=https://"+client+
		"\nMUSTER_LISTEN_PEER_URLS=https://"+harness.FreePort(t))
}

// token runs `token create` as root would on this host: with no flags, and no profile of its own.
func (h unitHost) token(t *testing.T, args ...string) string {
	t.Helper()
	r := harness.RunProgram(t, []string{"MUSTERTEST_SYSTEM_PROFILE=" + h.root + "/var/lib/muster/profile"}, "",
		harness.Muster, append([]string{"ctl", "token", "create"}, args...)...)
	if r.Code != 0 {
		t.Fatalf("token create %v: %+v", args, r)
	}
	return strings.TrimSpace(r.Stdout)
}

// replaceLineStart replaces the start of a line, which must exist.
func replaceLineStart(t *testing.T, text, old, replacement string) string {
	t.Helper()
	if !strings.Contains(text, "\n"+old) {
		t.Fatalf("no line starts with %q:\n%s", old, text)
	}
	return strings.Replace(text, "\n"+old, "\n"+replacement, 1)
}

// writeCloudInitFiles writes the files of the production guide's cloud-init configuration.
func (h unitHost) writeCloudInitFiles(t *testing.T, token, port string) {
	t.Helper()
	_, text, _ := strings.Cut(harness.ReadFile(t, "../../../../docs/operate/production.md"), "```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	var config struct {
		Files []struct{ Path, Content string } `yaml:"write_files"`
	}
	if err := yaml.Unmarshal([]byte(text), &config); err != nil {
		t.Fatal(err)
	}
	for _, f := range config.Files {
		h.write(t, f.Path, strings.NewReplacer("AGENT_TOKEN", token, "8080", port).Replace(f.Content))
	}
}

func TestSystemdUnitsEnrollWithTheSampleSettings(t *testing.T) {
	slot.Parallel(t)
	m1, m2, h1, h2, eu1 := newUnitHost(t), newUnitHost(t), newUnitHost(t), newUnitHost(t), newUnitHost(t)
	us, eu := harness.FreePort(t), harness.FreePort(t)
	m1.startMember(t, "m1", us, "MUSTER_INIT=10.0.0.1", "MUSTER_INIT="+us)
	eu1.startMember(t, "eu1", eu, "MUSTER_INIT=10.0.0.1", "MUSTER_INIT="+eu)
	m2.write(t, "/etc/muster/member.token", m1.token(t, "--for=member"))
	m2.startMember(t, "m2", harness.FreePort(t), "MUSTER_ENROLL_FILE=", "MUSTER_ENROLL_FILE=")

	// h1 has the sample with its service enabled, and h2 has the files from cloud-init.
	web := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer web.Close()
	port := web.URL[strings.LastIndex(web.URL, ":")+1:]
	token := m1.token(t, "--for=agent", "--services=web", "--uses=2")
	settings, services, _ := strings.Cut(harness.ReadFile(t, unitDir+"/agent.yaml"), "\n#services:")
	sample := settings + "\nservices:" + strings.NewReplacer("\n#", "\n", "8080", port).Replace(services)
	h1.write(t, "/etc/muster/agent.yaml", sample)
	h1.write(t, "/etc/muster/agent.token", token)
	h1.start(t, "muster-agent.service", "MUSTER_NODE_NAME=h1")
	h2.writeCloudInitFiles(t, token, port)
	h2.start(t, "muster-agent.service", "MUSTER_NODE_NAME=h2")
	harness.AwaitAnswer(t, h2.dns, "web.svc.muster.internal.", 2)

	link := harness.ReadFile(t, unitDir+"/link.env")
	filled := replaceLineStart(t, link, "MUSTER_ENROLL_TOKEN=", "MUSTER_ENROLL_TOKEN="+eu1.token(t, "--for=link", "--dc=us", "--writer", "--own-dc=eu"))
	filled = replaceLineStart(t, filled, "MUSTER_FROM_ENROLL_TOKEN=", "MUSTER_FROM_ENROLL_TOKEN="+m1.token(t, "--for=link", "--dc=eu"))
	running := eu1.start(t, "muster-link@.service", filled)
	harness.AwaitAnswer(t, eu1.dns, "web.svc.us.dc.muster.internal.", 2)
	running.stop(t)
	// Later starts need no tokens. The sample's other variables must take effect too.
	metrics := harness.FreePort(t)
	eu1.start(t, "muster-link@.service", replaceLineStart(t, link, "#MUSTER_LINK_METRICS_LISTEN=127.0.0.1:8523", "MUSTER_LINK_METRICS_LISTEN="+metrics))
	harness.Must[net.Conn](t)(net.Dial("tcp", metrics)).Close()
}

func TestSystemdUnitBacksUpWithTheSampleSettings(t *testing.T) {
	slot.Parallel(t)
	h, addr, key := newUnitHost(t), harness.FreePort(t),
		harness.Must[*age.X25519Identity](t)(age.GenerateX25519Identity())
	h.startMember(t, "m1", addr, "MUSTER_INIT=10.0.0.1", "MUSTER_INIT="+addr)
	if err := os.Mkdir(h.root+"/etc/muster/backup", 0o700); err != nil {
		t.Fatal(err)
	}
	h.write(t, "/etc/muster/backup/age.key", key.String())
	sample := replaceLineStart(t, harness.ReadFile(t, unitDir+"/backup.env"), "MUSTER_BACKUP_RECIPIENT=",
		"MUSTER_BACKUP_RECIPIENT="+key.Recipient().String())
	sample = replaceLineStart(t, sample, "#MUSTER_BACKUP_IDENTITY=", "MUSTER_BACKUP_IDENTITY=")
	running := h.start(t, "muster-backup.service", replaceLineStart(t, sample, "MUSTER_ENROLL_TOKEN=", "MUSTER_ENROLL_TOKEN="+h.token(t, "--for=backup")))
	harness.Eventually(t, "the runner has verified its first backup", func() bool {
		results, _ := filepath.Glob(h.root + "/var/backups/muster/verified/*.ok")
		return len(results) > 0
	})
	running.stop(t)
	h.start(t, "muster-backup.service", sample) // later starts need no token
}
