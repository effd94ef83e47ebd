package member

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestReadOnlyTokenReachesOnlyTheRoutesThatChangeNothing(t *testing.T) {
	slot.Parallel(t)
	w, _ := startTestMember(t)
	w.enableAuth()
	const login = "/v1/inspect/login"
	for body, want := range map[string]int{
		`{"name": "root", "password": "wrong"}`:    http.StatusUnauthorized,
		`{"name": "nobody", "password": "secret"}`: http.StatusUnauthorized,
		`{"name": 1}`:              http.StatusBadRequest,
		strings.Repeat(" ", 1<<17): http.StatusRequestEntityTooLarge,
	} {
		if got := w.browse("POST", login, body, "Origin", w.url); got != want {
			t.Errorf("%.50q: got %d, want %d", body, got, want)
		}
	}
	logIn := func(name string) string {
		q, err := http.NewRequestWithContext(t.Context(), "POST", w.url+login, strings.NewReader(`{"name": "`+name+`", "password": "secret"}`))
		if err != nil {
			t.Fatal(err)
		}
		a, err := http.DefaultClient.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		defer a.Body.Close()
		var answer struct{ Token string }
		if err := json.NewDecoder(a.Body).Decode(&answer); err != nil || answer.Token == "" {
			t.Fatalf("login of %s: %s, %v", name, a.Status, err)
		}
		return answer.Token
	}
	root, bob := logIn("root"), logIn("bob")
	for pattern, r := range routes() {
		if r.want[0] == 'o' {
			continue // the route needs no login
		}
		method, _, declared := strings.Cut(pattern, " ")
		if !declared {
			method = "POST"
		}
		path := strings.ReplaceAll(r.path, "NAME", "root")
		got := w.browse(method, path, r.body, "Authorization", root)
		if refused := got == http.StatusUnauthorized; refused == (method == "GET") {
			t.Errorf("%s %s as root: got %d", method, path, got)
		}
		if method == "GET" && r.want[1] == 'x' && pattern != "GET /v1/inspect/leases" {
			if got := w.browse(method, path, "", "Authorization", bob); got != http.StatusForbidden {
				t.Errorf("GET %s as bob: got %d, want 403", path, got)
			}
		}
	}
}
