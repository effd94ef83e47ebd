package probe

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery"
)

func TestOutputsRepeatNoCredentials(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		switch q.URL.Path {
		case "/echo":
			http.Error(w, fmt.Sprint(q.URL, q.FormValue("token"), q.Header), http.StatusNotFound)
		case "/redirect":
			http.Redirect(w, q, "/referer?session=sesame2", http.StatusFound)
		case "/referer":
			if q.Referer() != "" {
				t.Errorf("the redirect passed on %s", q.Referer())
			}
		case "/bad-location":
			w.Header().Set("Location", "/%zz?session=sesame2")
			w.WriteHeader(http.StatusFound)
		case "/garbage":
			conn, _, _ := http.NewResponseController(w).Hijack()
			fmt.Fprintf(conn, "%s\r\n\r\n", q.FormValue("token"))
			conn.Close()
		}
	}))
	defer server.Close()
	for _, path := range []string{"/", "/echo", "/redirect", "/bad-location", "/garbage", "/%zz"} {
		for _, follow := range []bool{false, true} {
			res := new(Prober).Probe(t.Context(), discovery.Check{
				Kind: discovery.CheckHTTP, Target: server.URL + path + "?token=sesame%2B1#sesame3",
				Options: &discovery.CheckOptions{Redirects: follow, Headers: map[string]string{"Authorization": "Bearer sesame4"}},
			})
			if res.Output == "" || strings.Contains(res.Output, "sesame") {
				t.Errorf("%s: %q", path, res.Output)
			}
		}
	}
}

func TestOutputHasTheBodyWithoutSecretsUnlessItIsHidden(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		name, password, _ := q.BasicAuth()
		cookie, _ := q.Cookie("session")
		fmt.Fprintf(w, "\x1b[31mapplication\x00 is locked\u202e\r\n%s %s %s ", name, password, cookie.Value)
		// The size limit cuts one of these copies, and their removal makes room to show the rest.
		fmt.Fprint(w, strings.Repeat(q.FormValue("token")+" ", 100))
	}))
	defer server.Close()
	check := discovery.Check{
		Kind: discovery.CheckHTTP, Target: server.URL + "/?token=" + strings.Repeat("sesame1", 20),
		Options: &discovery.CheckOptions{Headers: map[string]string{
			"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte("sesame2:sesame3")), "Cookie": "a=b; session=sesame4", "Accept": "application/json",
		}},
	}
	first := "503 from " + server.URL + "/?…"
	if got := new(Prober).Probe(t.Context(), check).Output; strings.TrimRight(got, "\n …") != first+"\napplication is locked" {
		t.Errorf("got %q", got)
	}
	for _, hide := range []*bool{&check.Confined, &check.Options.HideBody} {
		*hide = true
		if got := new(Prober).Probe(t.Context(), check).Output; got != first {
			t.Errorf("got %q, want %q", got, first)
		}
		*hide = false
	}
}
