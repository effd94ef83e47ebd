package access

import (
	"net/http"
	"slices"
)

// Welcome tells whether one of the web sites that were let in is behind a request, and tells the
// browser so. It has then asked, with a request of method OPTIONS, before it sends one
// that could change anything. See RouterConfig.Origins.
func Welcome(w http.ResponseWriter, q *http.Request, origins []string) bool {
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
