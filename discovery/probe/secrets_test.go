package probe

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry"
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
			res := new(Prober).Probe(t.Context(), registry.Check{
				Kind: registry.CheckHTTP, Target: server.URL + path + "?token=sesame%2B1#sesame3",
				Options: &registry.CheckOptions{
					Redirects: follow, Headers: map[string]string{"Authorization": "Bearer sesame4"},
				},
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
	check := registry.Check{
		Kind: registry.CheckHTTP, Target: server.URL + "/?token=" + strings.Repeat("sesame1", 20),
		Options: &registry.CheckOptions{Headers: map[string]string{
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

func TestFirstLineQuotesNoMalformedResponse(t *testing.T) {
	for _, response := range []string{
		"password=sesame\r\n\r\n",
		"error: sesame is wrong\r\n\r\n",
		"sesame 500 is wrong\r\n\r\n",
		"HTTP/1.1 500 Error\r\nthe password sesame is wrong\r\n\r\n",
		"HTTP/1.1 500 Error\r\n sesame is wrong\r\n\r\n",
		"HTTP/1.1 500 Error\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nsesame is wrong\r\n\r\n",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			fmt.Fprint(conn, response)
			conn.Close()
		}))
		t.Cleanup(server.Close)

		got := new(Prober).Probe(t.Context(), registry.Check{Kind: registry.CheckHTTP, Target: server.URL}).Output
		first, rest, _ := strings.Cut(got, "\n")
		if !strings.Contains(first, "malformed") ||
			strings.Contains(first, "sesame") || !strings.Contains(rest, "sesame") {
			t.Errorf("%q: got %q, want the response only after the first line", response, got)
		}
	}
}

func TestPartsOfCredentialsAreConcealed(t *testing.T) {
	for _, c := range []struct{ query, authorization, send, echo, want string }{
		{send: "open sesame\n", echo: "bad request: open sesame", want: "bad request: …"},
		{send: `{"word":"open sesame"}`, echo: `{"data":"{\"word\":\"open sesame\"}"}`, want: `{"data":"…"}`},
		{send: `{"a":{"b":["sesame99"]}}`, echo: "got sesame99", want: "got …"},
		{send: `{"db":"database","password": "open \"sesame"}`, echo: `database: wrong password open "sesame`, want: "database: wrong password …"},
		{send: "user=a&api_key=sesame&x=open%20sesame99", echo: "sesame or sesame99", want: "… or …"},
		{send: "<login><password>sesame</password></login>", echo: "login with sesame", want: "login with …"},
		{send: "SELECT connection FROM Database", echo: "database connection refused", want: "database connection refused"},
		{query: "authorization=Bearer%20sesame", echo: "unknown token sesame", want: "unknown token …"},
		{query: "a=1;token=sesame", echo: "bad token sesame", want: "bad token …"},
		{query: "a=1;token=open%2Bsesame;b=%zz", echo: "bad token open+sesame", want: "bad token …"},
		{query: "q=is+the+database+up+sesame99", echo: "database denies sesame99", want: "database denies …"},
		{authorization: "token ann:sesame", echo: "wrong token sesame", want: "wrong token …"},
		{authorization: "Custom v1 id/openSesame.abcdefghijklmnopq x", echo: "openSesame, abcdefghijklmnopq", want: "…, …"},
	} {
		var a attempt
		a.Target = "http://127.0.0.1/?" + c.query
		a.Options = &registry.CheckOptions{Send: c.send, Headers: map[string]string{"Authorization": c.authorization}}
		if got := a.conceal(c.echo, &url.URL{}); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestPatternIsConcealed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	for pattern, want := range map[string]string{"ok open.sesame": "ok …", `ok open\.sesame`: "ok …", `^1\.\d`: `^1\.\d`} {
		check := registry.Check{
			Kind: registry.CheckHTTP, Target: server.URL + "/?token=open.sesame",
			Options: &registry.CheckOptions{Body: pattern},
		}
		if got := new(Prober).Probe(t.Context(), check).Output; !strings.HasSuffix(got, fmt.Sprintf("doesn't match %q", want)) {
			t.Errorf("%s: got %q", pattern, got)
		}
	}
}

func TestOverlappingHeaderValuesLeaveNoFragment(t *testing.T) {
	for _, headers := range []map[string]string{
		{"Cookie": "sid=Sekr3t; x=y", "Accept-Token": "Sekr3t/Pass"},
		{"X-Key": "Sekr3t/Pass", "Accept": "Sekr3t"},
		{"User-Agent": "Sekr3t/", "Accept": "3t/Pass"},
	} {
		var a attempt
		a.Options = &registry.CheckOptions{Headers: headers}
		if got := a.conceal("got Sekr3t/Pass", &url.URL{}); got != "got …" {
			t.Errorf("%v: got %q", headers, got)
		}
	}
}
