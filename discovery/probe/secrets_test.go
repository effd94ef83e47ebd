package probe

import (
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
