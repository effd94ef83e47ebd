package upgrade

import (
	"fmt"
	"net/http"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// This file records and opens the sample of a console login that is bound to a manually issued
// certificate. Release 0.8.0 added it to secureArchive.

const (
	manualPKI = "pki --dir=manual/pki "
	manualURL = "https://127.0.0.1:6379"
)

func (s *secureSite) manualServer() *harness.Process {
	return s.server("--name=m --data-dir=manual/data --listen-client-urls=" + manualURL +
		" --listen-peer-urls=http://127.0.0.1:6380 --initial-advertise-peer-urls=http://127.0.0.1:6380" +
		" --cert-file=manual/pki/m/server.crt --key-file=manual/pki/m/server.key --client-cert-auth" +
		" --trusted-ca-file=manual/pki/ca.crt --client-crl-file=manual/pki/revoked.crl")
}

// askManual sends a request with a user's certificate. ctl would check its date by the real clock.
func (s *secureSite) askManual(user, path, token, body string) harness.ConsoleAnswer {
	cfg := cluster.PKI(filepath.Join(s.dir, "manual/pki")).User(user).Config(s.T)
	cfg.Time = func() time.Time { return samplesIssued.Add(2 * time.Hour) }
	return harness.AskConsole(s.T, cfg, manualURL+path, token, body)
}

func (s *secureSite) recordBoundLogin() {
	for _, command := range []string{
		"init", "issue member m 127.0.0.1", "issue client root", "issue client carl",
		"issue client leaver", "revoke leaver", // creates the list
	} {
		s.run(manualPKI + command)
	}
	m := s.manualServer()
	for _, call := range [][2]string{
		{"user/add", `{"name": "root", "options": {"no_password": true}}`},
		{"user/add", `{"name": "carl", "options": {"no_password": true}}`},
		{"user/grant", `{"user": "root", "role": "root"}`},
		{"enable", "{}"},
	} {
		if a := s.askManual("root", "/v3/auth/"+call[0], "", call[1]); a.Status != http.StatusOK {
			s.Fatalf("%s: got %+v", call[0], a)
		}
	}

	// The browser has another certificate than the one that obtains the login.
	code := s.askManual("carl", harness.CodesPath, "", "{}").Code
	login := s.askManual("root", harness.LoginPath, "", fmt.Sprintf(`{"code": %q}`, code))
	if login.Token == "" {
		s.Fatalf("the login: got %+v", login)
	}
	s.write("manual/login", login.Token)
	s.stop(m)
}

func (s *secureSite) openBoundLogin() {
	m := s.manualServer()
	whoami := func() harness.ConsoleAnswer {
		return s.askManual("root", "/v1/inspect/whoami", s.read("manual/login"), "")
	}
	if me := whoami(); me.User != "carl" {
		s.Errorf("the saved login: got %+v", me)
	}

	s.run(manualPKI + "revoke carl")
	if me := whoami(); me.Status != http.StatusUnauthorized {
		s.Errorf("the saved login outlives its certificate: %+v", me)
	}
	s.stop(m)
}
