package security

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestConsoleLoginWorksOnceAndLastsAtAnyMember(t *testing.T) {
	slot.Parallel(t)
	const ttl = 6 * time.Second
	c := harness.StartManaged(t, 2, fmt.Sprint("--auth-token-ttl=", ttl.Seconds()))
	browser := &tls.Config{RootCAs: harness.ProfileTLS(t, c.Profile("default")).RootCAs}
	creator, other := c.Members[0].URL(c.Members[0].Client), c.Members[1].URL(c.Members[1].Client)
	newCode := func() string {
		_, code, _ := strings.Cut(strings.TrimSpace(c.Ctl(t, "console", "--endpoints="+creator)), "#login=")
		return fmt.Sprintf(`{"code": %q}`, code)
	}

	code := newCode()
	login, since := harness.AskConsole(t, browser, other+harness.LoginPath, "", code), time.Now()
	whoami := func(member string) {
		t.Helper()
		me := harness.AskConsole(t, browser, member+"/v1/inspect/whoami", login.Token, "")
		if me.User != "client:admin" || me.ReadOnly {
			t.Fatalf("%s after %v: got %+v; the login was %+v", member, time.Since(since), me, login)
		}
	}
	for _, member := range []string{creator, other} {
		again := harness.AskConsole(t, browser, member+harness.LoginPath, "", code)
		if again.Status != http.StatusGone {
			t.Errorf("second use at %s: got %+v", member, again)
		}
	}
	harness.Eventually(t, "the browser has used one member for longer than the TTL", func() bool {
		whoami(other)
		return time.Since(since) > ttl+time.Second
	})
	whoami(creator)

	code = newCode()
	c.Members[0].Kill()
	a := harness.AskConsole(t, browser, other+harness.LoginPath, "", code)
	if a.Status != http.StatusServiceUnavailable {
		t.Errorf("without the creator: got %+v", a)
	}
}

// nginxConfig sets nothing that affects proxying, except for the member's address.
const nginxConfig = `daemon off; master_process off; pid pid; events {}
http {
	access_log off;
	client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
	server { listen unix:socket; location / { proxy_pass %s; } }
}`

func TestStreamsPassThroughADefaultNginx(t *testing.T) {
	prereq.Programs(t, "nginx")
	slot.Parallel(t)
	m := harness.NewCluster(t, 1, "--unsafe-no-fsync", "--enable-v2").Members[0]
	m.Start(t)
	dir := t.TempDir()
	config := fmt.Appendf(nil, nginxConfig, m.URL(m.Client))
	if err := os.WriteFile(filepath.Join(dir, "conf"), config, 0o600); err != nil {
		t.Fatal(err)
	}
	nginx := exec.CommandContext(t.Context(), "nginx", "-e", "stderr", "-p", dir, "-c", "conf")
	nginx.Dir, nginx.Stderr = dir, t.Output()
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nginx.Wait() }) // the test's context kills it
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(dir, "socket"))
	}
	proxy := &http.Transport{DisableKeepAlives: true, DialContext: dial}
	harness.Eventually(t, "nginx listens", func() bool {
		conn, err := dial(t.Context(), "", "")
		return err == nil && conn.Close() == nil
	})

	for _, s := range []struct{ method, path, body, want string }{
		{"POST", "/v3/watch", `{"create_request": {"key": "L2s="}}`, `"events"`},
		{"GET", "/v2/keys/k?wait=true&stream=true", "", `"action"`},
		{"GET", "/v1/services/web", "", "event:"},
	} {
		ctx, url := harness.Within(t, harness.WaitTimeout), "http://localhost"+s.path
		q := harness.Must[*http.Request](t)(http.NewRequestWithContext(ctx, s.method, url, strings.NewReader(s.body)))
		q.Header.Set("Accept", "text/event-stream")
		r, err := proxy.RoundTrip(q)
		if err != nil {
			t.Fatalf("%s: %v", s.path, err)
		}
		harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints", m.URL(m.Client), "put", "/k", "v")
		lines, found := bufio.NewScanner(r.Body), false
		for !found && lines.Scan() {
			found = strings.Contains(lines.Text(), s.want)
		}
		r.Body.Close()
		if !found {
			t.Errorf("%s: %s without %s: %v", s.path, r.Status, s.want, lines.Err())
		}
	}
}
