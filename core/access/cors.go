package access

import (
	"net/http"
	"slices"
)

// AllowOrigin reports whether the request comes from one of the allowed origins, and if so sets the
// CORS response headers. Browsers send an OPTIONS preflight before a request that could change
// state. See RouterConfig.Origins.
func AllowOrigin(w http.ResponseWriter, q *http.Request, origins []string) bool {
	origin := q.Header.Get("Origin")
	if len(origins) == 0 || origin == "" {
		return false
	}
	h := w.Header()
	h.Add("Vary", "Origin")
	switch {
	case slices.Contains(origins, "*"):
		origin = "*"
	case !slices.Contains(origins, origin):
		return false
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
	h.Set("Access-Control-Allow-Headers", "accept, content-type, authorization")
	return true
}
