package harness

import (
	"crypto/tls"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
)

// These routes create a login URL's code, and trade it for a token.
const (
	CodesPath = "/v1/console/codes"
	LoginPath = "/v1/console/login"
)

// A ConsoleAnswer has the fields of the responses of the login routes and of whoami.
type ConsoleAnswer struct {
	Status             int
	Token, User, Error string
	ReadOnly           bool `json:"read_only"`
	Code               any  // a login URL's code, or an error's
}

// AskConsole sends a request as the console does. It uses POST if there is a body.
func AskConsole(t *testing.T, security *tls.Config, url, token, body string) (a ConsoleAnswer) {
	t.Helper()
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	q := Must[*http.Request](t)(http.NewRequestWithContext(Within(t, WaitTimeout), method,
		url, strings.NewReader(body)))
	q.Header.Set("Authorization", token)
	r, err := (&http.Transport{TLSClientConfig: security, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if err := json.NewDecoder(r.Body).Decode(&a); err != nil {
		t.Fatalf("%s: %s, %v", url, r.Status, err)
	}
	a.Status = r.StatusCode
	return a
}
