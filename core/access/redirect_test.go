package access

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
)

func TestRedirectsStayBelowThePathPrefixOfAProxy(t *testing.T) {
	r := NewRouter(RouterConfig{Authorizer: New(nil)})
	for _, pattern := range []string{"/console/", "/debug/pprof/"} {
		r.Handle(pattern, Route{Handler: http.NotFoundHandler(), Access: Public})
	}
	for from, want := range map[string]string{
		"/console":             "/console/",
		"/console?lang=zh":     "/console/?lang=zh",
		"/console//":           "/console/",
		"//console/":           "/console/",
		"/console//console.js": "/console/console.js",
		"/debug/pprof":         "/debug/pprof/",
	} {
		w := httptest.NewRecorder()
		r.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost"+from, nil))
		for _, prefix := range []string{"http://localhost", "http://localhost/ops/muster"} {
			to, err := url.Parse(prefix + from)
			if err == nil {
				to, err = to.Parse(w.Header().Get("Location"))
			}
			if err != nil || to.String() != prefix+want {
				t.Errorf("%s%s leads to %v, %v; want %s", prefix, from, to, err, prefix+want)
			}
		}
	}
}
