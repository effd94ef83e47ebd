package access

import (
	"net/http"
	"strings"
)

// A relativeRedirects rewrites the redirects of an http.ServeMux, such as the one from /console to
// /console/. The mux uses absolute paths, which are wrong behind a proxy that adds a path prefix.
// The handlers of routes write to the underlying ResponseWriter.
type relativeRedirects struct {
	http.ResponseWriter
	from string // the request's escaped path
}

func (w *relativeRedirects) WriteHeader(code int) {
	to := w.Header().Get("Location")
	// etcd's APIs keep the redirects that etcd sends.
	if strings.HasPrefix(to, "/") && !strings.HasPrefix(to, "/v2") && !strings.HasPrefix(to, "/v3") {
		w.Header().Set("Location", strings.Repeat("../", max(0, strings.Count(w.from, "/")-1))+"."+to)
	}
	w.ResponseWriter.WriteHeader(code)
}
