package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// HTTPUser makes a user's requests.
type HTTPUser struct{ URL, Token string }

// LoginHTTP logs in at m as the named user, whose password must be "secret".
func LoginHTTP(t *testing.T, m *Member, name string) HTTPUser {
	user := HTTPUser{URL: m.URL(m.Client)}
	var answer struct{ Token string }
	err := json.Unmarshal([]byte(user.Must(t, "POST /v3/auth/authenticate", `{"name":"`+name+`","password":"secret"}`)),
		&answer)
	if err != nil {
		t.Fatal(err)
	}
	user.Token = answer.Token
	return user
}

// Open sends a request, and returns the response. A status of 300 or more is an error.
func (u HTTPUser) Open(t *testing.T, method, target string, header http.Header, body string) (*http.Response, error) {
	q, err := http.NewRequestWithContext(Within(t, WaitTimeout), method, u.URL+target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	q.Header = header
	r, err := http.DefaultClient.Do(q)
	if err == nil && r.StatusCode >= http.StatusMultipleChoices {
		defer r.Body.Close()
		text, _ := io.ReadAll(r.Body)
		return nil, fmt.Errorf("%s %s: %s: %s", method, target, r.Status, text)
	}
	return r, err
}

// RequireAccepted fails if the member rejects a request, because stalling it would test nothing.
func (u HTTPUser) RequireAccepted(t *testing.T, method, target string, header http.Header, body string) {
	t.Helper()
	r, err := u.Open(t, method, target, header, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Body.Close()
}

// Call sends a request to route, which is "METHOD target", and returns the response's body.
func (u HTTPUser) Call(t *testing.T, route, body string) (string, error) {
	method, target, _ := strings.Cut(route, " ")
	r, err := u.Open(t, method, target, http.Header{"Authorization": {u.Token}}, body)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	return string(answer), err
}

// Must is like Call, but fails the test on an error.
func (u HTTPUser) Must(t *testing.T, route, body string) string {
	t.Helper()
	answer, err := u.Call(t, route, body)
	if err != nil {
		t.Fatal(err)
	}
	return answer
}

// Metric returns the value of a metric, which must exist.
func (u HTTPUser) Metric(t *testing.T, name string) int64 {
	line := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` (\S+)`).FindStringSubmatch(u.Must(t, "GET /metrics",
		""))
	if line == nil {
		t.Fatalf("metric %s not found", name)
	}
	value, err := strconv.ParseFloat(line[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return int64(value)
}

// RequestAs sends an HTTP request with the credentials in login, which is NAME:PASSWORD or empty.
func RequestAs(t *testing.T, login, method, url, body string) (status int, answer string) {
	t.Helper()
	q := Must[*http.Request](t)(http.NewRequestWithContext(Within(t, WaitTimeout), method,
		"http://"+url, strings.NewReader(body)))
	if name, password, ok := strings.Cut(login, ":"); ok {
		q.SetBasicAuth(name, password)
	}
	q.Close = true
	r := Must[*http.Response](t)(http.DefaultClient.Do(q))
	defer r.Body.Close()
	return r.StatusCode, string(Must[[]byte](t)(io.ReadAll(r.Body)))
}

// MustRequest is like RequestAs but fails the test if the request does not succeed.
func MustRequest(t *testing.T, login, method, url, body string) string {
	t.Helper()
	status, answer := RequestAs(t, login, method, url, body)
	if status >= 300 {
		t.Fatalf("%s %s: %d %s", method, url, status, answer)
	}
	return answer
}
