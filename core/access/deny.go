package access

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
)

// Deny answers a request that no handler has seen yet, in the form of its route: etcd's are plain text, the registry's JSON.
func Deny(w http.ResponseWriter, q *http.Request, text string, code int) {
	if !strings.HasPrefix(q.URL.Path, "/v1/") {
		http.Error(w, text, code)
		return
	}
	h := w.Header()
	if passing := code == http.StatusServiceUnavailable || code == http.StatusTooManyRequests; passing && strings.Contains(q.Header.Get("Accept"), "text/event-stream") {
		// A browser's EventSource gives up for good at any answer but 200, and comes back after a stream that has ended.
		h.Set("Content-Type", "text/event-stream")
		h.Set("Cache-Control", "no-store")
		_, _ = fmt.Fprintf(w, "retry: 1000\n: %s\n\n", text)
		return
	}
	body, _ := json.Marshal(map[string]string{"error": text}) //nolint:errchkjson // a text always marshals
	h.Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(append(body, '\n'))
}
