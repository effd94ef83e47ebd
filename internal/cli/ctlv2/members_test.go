package ctlv2

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// member answers requests on keys, and tells nobody of other members.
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

func works(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Etcd-Index", "7")
	fmt.Fprintf(w, `{"action":"set","node":{"key":"/k","value":%q}}`, r.PostFormValue("value"))
}

func run(t *testing.T, stdin string, args ...string) (out string, code int) {
	t.Helper()
	b := &lockedBuffer{}
	code = execute(t.Context(), args, strings.NewReader(stdin), b)
	return b.String(), code
}

func TestARequestGoesToAnotherMemberUnlessTheFirstMayHaveDoneIt(t *testing.T) {
	dies := member(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	leaderless := member(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
	closed := nowhere(t)
	other := member(t, works)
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
			t.Errorf("%s, asked of %s first, exits with %d, want %d: %s", c.command, c.first, code, c.code, out)
		}
	}
}

// nowhere is a URL at which nobody listens.
func nowhere(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return "http://" + l.Addr().String()
}

func TestWhoDoesNotAnswerIsNamed(t *testing.T) {
	closed := nowhere(t)
	refused := "dial tcp " + strings.TrimPrefix(closed, "http://") + ": connect: connection refused"
	want := "Error:  client: etcd cluster is unavailable or misconfigured; error #0: " + refused + "\n\nerror #0: " + refused + "\n\n"
	if out, code := run(t, "", "--endpoints", closed, "get", "/k"); code != exitConnection || out != want {
		t.Errorf("exit %d, %q; want %d, %q", code, out, exitConnection, want)
	}
	silent := member(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	if out, code := run(t, "", "--endpoints", silent, "--timeout", "50ms", "get", "/k"); code != exitServer || !strings.Contains(out, silent+" exceeded header timeout") {
		t.Errorf("a member that says nothing: exit %d, %s", code, out)
	}
	if out, code := run(t, "", "--endpoints", silent, "--timeout", "0", "--total-timeout", "50ms", "get", "/k"); code != exitServer || !strings.Contains(out, silent) {
		t.Errorf("no time left: exit %d, %s", code, out)
	}
}

func TestPasswordAndValueComeFromOneInput(t *testing.T) {
	url := member(t, func(w http.ResponseWriter, r *http.Request) {
		if name, password, _ := r.BasicAuth(); name != "alice" || password != "pw" {
			t.Errorf("asked by %q with %q", name, password)
		}
		works(w, r)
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
