package server

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMachineNameMatches(t *testing.T) {
	asked := 0
	m := newMachineName()
	m.short = func() (string, error) { return "db1", nil }
	m.canonical = func(context.Context, string) (string, error) { asked++; return "db1.corp.example.", nil }
	for host, want := range map[string]bool{
		"db1": true, "DB1": true, "db1.corp.example": true, "db1.Corp.example": true,
		"db1.evil.example": false, "db1.corp.example.evil.example": false, "db2": false, "corp.example": false, "evil.example": false,
	} {
		if got := m.matches(t.Context(), host); got != want {
			t.Errorf("%s: %t", host, got)
		}
	}
	if asked != 1 {
		t.Errorf("the resolver was queried %d times", asked)
	}

	m = newMachineName()
	m.short = func() (string, error) { return "db1.corp.example", nil }
	m.canonical = func(context.Context, string) (string, error) { return "", errors.New("no resolver yet") }
	if !m.matches(t.Context(), "db1") || !m.matches(t.Context(), "db1.corp.example") || m.matches(t.Context(), "db1.evil.example") {
		t.Error("a fully qualified host name was not recognized")
	}
	m.canonical = func(context.Context, string) (string, error) { return "db1.other.example.", nil }
	m.expires = (time.Time{})
	if !m.matches(t.Context(), "db1.other.example") {
		t.Error("the resolver was not queried again")
	}
}

func TestHTTPRejectsUnknownHostNames(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	dir := t.TempDir()
	a, err := pki.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	i, err := a.Issue(pki.Request{CommonName: "m1", Hosts: []string{"certified.example", "*.cluster.example"}, Valid: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	cfg.TLS = pki.Config{Cert: filepath.Join(dir, "s.crt"), Key: filepath.Join(dir, "s.key")}
	if err := i.Save(cfg.TLS.Cert, cfg.TLS.Key); err != nil {
		t.Fatal(err)
	}
	cfg.AdvertiseClientURLs = []string{"http://client.example:2379"}
	cfg.InitialAdvertisePeerURLs = []string{"http://peer.example:2380"}
	cfg.HostWhitelist = []string{"listed.example"}
	s := open(t, cfg)
	own, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	ask := func(path, host string) (int, string) {
		q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.ClientURLs()[0]+path, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		q.Host, q.Close = host, true
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()
		b, err := io.ReadAll(r.Body)
		if err != nil {
			t.Fatal(err)
		}
		return r.StatusCode, string(b)
	}
	for _, host := range []string{"127.0.0.1", "localhost", own, "client.example", "peer.example:80", "listed.example", "certified.example", "m1.cluster.example"} {
		if code, body := ask("/v2/keys/", host); code != http.StatusOK && code != http.StatusNotFound {
			t.Errorf("%s: %d %s", host, code, body)
		}
	}
	if code, body := ask("/v2/keys/", "evil.example"); code != http.StatusMisdirectedRequest || !strings.Contains(body, "--host-whitelist") {
		t.Errorf("an unknown host name: %d %s", code, body)
	}
	for _, path := range []string{"/metrics", "/health", "/livez", "/readyz", "/version"} {
		if code, body := ask(path, "evil.example"); code == http.StatusMisdirectedRequest {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}
}
