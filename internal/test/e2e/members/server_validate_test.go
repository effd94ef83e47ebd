package members

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestValidateFindsWhatWouldStopAStartAndChangesNothing(t *testing.T) {
	slot.Parallel(t)
	for _, c := range []struct{ command, settings, want string }{
		{"agent", "services: [{name: web, checks: [{ttl: 1s}]}]\nservices-dir: DIR/good\nhttp-listen: 127.0.0.1:1", ""},
		{"agent", "log-levl: info", "log-levl"},
		{"agent", "services: [{name: web, ports: {http: 99999}}]", "99999"},
		{"agent", "metrics-listen: 192.0.2.1:8522", "this host's addresses"},
		{"agent", "dns-listen: 8600", "an IP address and a port"},
		{"agent", "dns-listen: 127.0.0.1:1\ndns-zone: a..b", "a..b"},
		{"agent", "dns-listen: 127.0.0.1:1\ndns-forward: ['127.0.0.1:1']", "itself"},
		{"agent", "http-listen: 127.0.0.1:1\nmetrics-listen: 127.0.0.1:1", "another port"},
		{"agent", "http-listen: unix:DIR/missing/api.sock", "missing"},
		{"agent", "http-listen: 127.0.0.1:1\nmetrics-listen: 0.0.0.0:1", "another port"},
		{"agent", "data-dir: DIR/data\nhttp-listen: unix:DIR/data/api.sock", ""},
		{"agent", "cacert: DIR/missing", "missing"},
		{"agent", "log: {outputs: [DIR/good]}", "is a directory"},
		{"agent", "templates: [{contents: x, dest: DIR/missing/out}]", "would start without these"},
		{"agent", "enroll-file: DIR/missing", "missing"},
		{"agent", "log: {outputs: [DIR/missing/log]}", "missing"},
		{"agent", "services-dir: DIR/bad", "would start without these"},
		{"agent", "templates: [{contents: '{{nope}}', dest: out}]", "nope"},
		{"server", "MUSTER_INIT=127.0.0.1\nMUSTER_NAME='m1'", ""},
		{"server", "MUSTER_NAEM=m1", "MUSTER_NAEM"},
		{"server", "MUSTER_NAME m1", "systemd ignores"},
		{"server", "MUSTER_DNS_FORWARD=example", "--dns-forward"},
		{"server", "MUSTER_DNS_FORWARD=127.0.0.1:8600", "itself"},
		{"server", "MUSTER_DNS_ZONE=a..b", "a..b"},
		{"server", "MUSTER_INIT=192.0.2.1", "192.0.2.1"},
		{"server", "MUSTER_AUTH_TOKEN=jwt,sign-method=RS256,priv-key=DIR/settings", "--auth-token"},
		{"server", "MUSTER_LISTEN_CLIENT_URLS=https://127.0.0.1:2379\nMUSTER_CERT_FILE=DIR/settings\nMUSTER_KEY_FILE=DIR/settings", "--cert-file"},
		{"server", "MUSTER_LISTEN_METRICS_URLS=unix://DIR/missing/socket", "missing"},
		{"server", "MUSTER_ENROLL_TOKEN=MEMBER_TOKEN", "token"},
		{"server", "MUSTER_LISTEN_CLIENT_URLS=https://127.0.0.1:2379\nMUSTER_CERT_FILE=DIR/missing\nMUSTER_KEY_FILE=DIR/key", "missing"},
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{"settings": c.settings, "good/db.yaml": "name: db", "bad/db.yaml": "title: db"} {
			path := filepath.Join(dir, name)
			os.MkdirAll(filepath.Dir(path), 0o700)
			if err := os.WriteFile(path, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		r := harness.RunProgram(t, []string{"MUSTER_DATA_DIR=" + dir + "/data"}, "", harness.Muster,
			c.command, "validate", dir+"/settings")
		valid := r.Code == 0 && strings.Contains(r.Stdout, "are valid")
		if valid != (c.want == "") || !valid && (r.Code != 1 || !strings.Contains(r.Stderr, c.want)) {
			t.Errorf("%s with %q: got %+v, want %q", c.command, c.settings, r, c.want)
		}
		if entries, _ := os.ReadDir(dir); len(entries) != 3 {
			t.Errorf("%s with %q left %v", c.command, c.settings, entries)
		}
	}
}
