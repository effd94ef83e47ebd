package ctlv2

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// member starts a fake member that serves key requests and lists no other members.
func member(t *testing.T, keys http.HandlerFunc) (url string) {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v2/members" {
			http.Error(w, `{"message":"Insufficient credentials"}`, http.StatusUnauthorized)
			return
		}
		keys(w, r)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func serveOK(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Etcd-Index", "7")
	fmt.Fprintf(w, `{"action":"set","node":{"key":"/k","value":%q}}`, r.PostFormValue("value"))
}

func run(t *testing.T, stdin string, args ...string) (out string, code int) {
	t.Helper()
	b := &lockedBuffer{}
	code = execute(t.Context(), args, strings.NewReader(stdin), b)
	return b.String(), code
}

func TestOnlySafeRequestsAreRetriedOnAnotherMember(t *testing.T) {
	dies := member(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	leaderless := member(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
	closed := unusedURL(t)
	other := member(t, serveOK)
	for _, c := range []struct {
		first, command string
		code           int
	}{
		{dies, "set", 0},
		{dies, "mk", exitServer},
		{closed, "mk", 0},
		{leaderless, "update", 0},
		{leaderless, "mk", exitServer},
	} {
		if out, code := run(t, "", "--endpoints", c.first+","+other, c.command, "/k", "v"); code != c.code || code == 0 && out != "v\n" {
			t.Errorf("%s, sent to %s first, exits with %d, want %d: %s", c.command, c.first, code, c.code, out)
		}
	}
}

// unusedURL returns a URL at which nothing listens.
func unusedURL(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return "http://" + l.Addr().String()
}

func TestErrorNamesUnresponsiveMember(t *testing.T) {
	closed := unusedURL(t)
	refused := "dial tcp " + strings.TrimPrefix(closed, "http://") + ": connect: connection refused"
	want := "Error:  client: etcd cluster is unavailable or misconfigured; error #0: " + refused + "\n\nerror #0: " + refused + "\n\n"
	if out, code := run(t, "", "--endpoints", closed, "get", "/k"); code != exitConnection || out != want {
		t.Errorf("exit %d, %q; want %d, %q", code, out, exitConnection, want)
	}
	silent := member(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	if out, code := run(t, "", "--endpoints", silent, "--timeout", "50ms", "get", "/k"); code != exitServer || !strings.Contains(out, silent+" exceeded header timeout") {
		t.Errorf("an unresponsive member: exit %d, %s", code, out)
	}
	if out, code := run(t, "", "--endpoints", silent, "--timeout", "0", "--total-timeout", "50ms", "get", "/k"); code != exitServer || !strings.Contains(out, silent) {
		t.Errorf("total timeout exceeded: exit %d, %s", code, out)
	}
}

func TestPasswordAndValueComeFromOneInput(t *testing.T) {
	url := member(t, func(w http.ResponseWriter, r *http.Request) {
		if name, password, _ := r.BasicAuth(); name != "alice" || password != "pw" {
			t.Errorf("asked by %q with %q", name, password)
		}
		serveOK(w, r)
	})
	out, code := run(t, "pw\nthe value\n", "--endpoints", url, "--username", "alice", "set", "/k")
	if code != 0 || out != "Password: the value\n\n" {
		t.Errorf("exit %d, %q", code, out)
	}
}

func TestPasswordsAreNotInDebugOutput(t *testing.T) {
	url := member(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"user":"alice"}`) })
	out, code := run(t, "", "--endpoints", url, "--debug", "user", "add", "alice:secret")
	if code != 0 || strings.Contains(out, "secret") || !strings.Contains(out, `/v2/auth/users/alice -d "{`) {
		t.Errorf("exit %d, %s", code, out)
	}
}
