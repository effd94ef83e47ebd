package members

import (
	"crypto/tls"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// secureRequest returns the response of m and its body. The user has the form name:password, or is
// a login token.
func secureRequest(
	t *testing.T, security *tls.Config, m *harness.Member, user, method, path, body string,
) (status int, header http.Header, text string) {
	t.Helper()
	q := harness.Must[*http.Request](t)(http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout), method,
		m.URL(m.Client)+path, strings.NewReader(body)))
	if name, password, ok := strings.Cut(user, ":"); ok {
		q.SetBasicAuth(name, password)
	} else if user != "" {
		q.Header.Set("Authorization", user)
	}
	r, err := (&http.Transport{TLSClientConfig: security, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	return r.StatusCode, r.Header, string(harness.Must[[]byte](t)(io.ReadAll(r.Body)))
}

// resolveStale reports whether m resolves name, and whether it marks the answer as stale.
func resolveStale(m *harness.Member, name string) (found, stale bool) {
	reply, err := dns.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(1232, false), m.DNS)
	if err != nil || len(reply.Answer) == 0 {
		return false, false
	}
	return true, slices.ContainsFunc(reply.IsEdns0().Option, func(o dns.EDNS0) bool {
		e, ok := o.(*dns.EDNS0_EDE)
		return ok && e.InfoCode == dns.ExtendedErrorCodeStaleAnswer
	})
}

func TestRestartedSurvivorAnswersFromItsOwnData(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3, "--enable-v2")
	m, admin := c.Members[0], harness.ProfileTLS(t, c.Profile("default"))
	anonymous := admin.Clone()
	anonymous.Certificates, anonymous.GetClientCertificate = nil, nil
	own := "--endpoints=" + m.URL(m.Client)
	c.Ctl(t, "user", "add", "anne:secret")
	c.Ctl(t, "user", "grant-role", "anne", "root")
	c.Ctl(t, "dns", "set", "db.muster.internal", "A", "10.0.0.5")
	token := harness.AskConsole(t, anonymous, m.URL(m.Client)+"/v3/auth/authenticate", "",
		`{"name":"anne","password":"secret"}`).Token
	secureRequest(t, admin, m, "", "PUT", "/v2/keys/old?value=kept", "")
	secureRequest(t, admin, m, "", "PUT", "/v1/services/web/instances/a", `{"endpoints":[{"addr":"10.0.0.7","port":80}],"ttl":"1h"}`)
	c.Ctl(t, own, "put", "k", "v")
	for _, other := range c.Members[1:] {
		other.Kill()
	}
	names := []string{"web.svc.muster.internal.", "db.muster.internal."}
	for _, stop := range []func(){func() { m.Kill() }, func() { m.Stop(t) }} {
		stop()
		c.Launch(t, m)
		for _, name := range names {
			harness.Eventually(t, name+" resolves", func() bool { found, _ := resolveStale(m, name); return found })
			if _, stale := resolveStale(m, name); !stale {
				t.Errorf("%s is not marked as stale", name)
			}
		}
		if got := c.Ctl(t, own, "get", "k", "--consistency=s", "--print-value-only"); got != "v\n" {
			t.Errorf("a serializable read returns %q", got)
		}
		c.Ctl(t, own, "snapshot", "save", "--without-quorum", filepath.Join(t.TempDir(), "snapshot.db"))
		for _, user := range []string{"anne:secret", token} {
			for _, r := range []struct{ method, path, body, want string }{
				{"GET", "/v1/services/web", "", "10.0.0.7"},
				{"GET", "/v2/keys/old", "", "kept"},
				{"POST", "/v3/kv/range", `{"key":"aw==","serializable":true}`, `"count":"1"`},
			} {
				status, header, text := secureRequest(t, anonymous, m, user, r.method, r.path, r.body)
				if !strings.Contains(text, r.want) || strings.HasPrefix(r.path, "/v1/") && header.Get("Age") == "" {
					t.Errorf("%s as %.4s: %d, %v, %s", r.path, user, status, header, text)
				}
			}
		}
		if status, _, _ := secureRequest(t, anonymous, m, "anne:wrong", "GET", "/v1/services/web", ""); status != http.StatusUnauthorized {
			t.Errorf("a wrong password gets status %d", status)
		}
		if status, _, _ := secureRequest(t, admin, m, "", "GET", "/health", ""); status != http.StatusServiceUnavailable || strings.Contains(m.Log(), "ready to serve") {
			t.Errorf("the member claims to be ready; /health has status %d", status)
		}
	}

	c.Launch(t, c.Members[1])
	m.AwaitReady(t)
	if found, stale := resolveStale(m, names[0]); !found || stale {
		t.Errorf("with a quorum: found %t, stale %t", found, stale)
	}
}

func TestTokenReplacesOnlyADeadMemberAtANewAddress(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3)
	old, successor := c.Members[2], c.NewMember(t)
	successor.Name = old.Name
	c.FailedStart(t, c.Environ(), successor, "which is running",
		"--enroll-file="+c.TokenFile(t, "--for=member", "--name="+old.Name))

	old.Kill()
	// A supervisor restarts the refused machine, which must not evict a member that is rebooting.
	c.FailedStart(t, c.Environ(), successor, "a member with its name was running")
	successor = c.NewMember(t)
	successor.Name = old.Name
	c.Launch(t, successor, append(harness.ListenFlags(successor),
		"--enroll-file="+c.TokenFile(t, "--for=member", "--name="+old.Name))...)
	successor.AwaitReady(t)
	if list := c.Ctl(t, "member", "list"); strings.Count(list, "false") != 3 || !strings.Contains(list, successor.Peer) || strings.Contains(list, old.Peer) {
		t.Errorf("the members are:\n%s", list)
	}
	if status := c.Ctl(t, "pki", "status"); !strings.Contains(status, "may still have the CA keys ("+old.Name+")") {
		t.Errorf("the status does not mention the old machine's keys:\n%s", status)
	}
	c.Launch(t, old)
	if state := old.Wait(t, harness.WaitTimeout); !state.Success() || !strings.Contains(old.Log(), "was removed") {
		t.Errorf("the old machine's member ends with %v:\n%s", state, harness.Tail(old.Log()))
	}
}
