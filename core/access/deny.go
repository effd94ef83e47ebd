package access

import (
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/httpx"
)

// apiPrefix is the start of the paths of Muster's own APIs, as opposed to etcd's.
const apiPrefix = "/v1/"

// Deny answers a request that no handler has seen yet, in the form of its route: etcd's are plain text, the registry's JSON.
func Deny(w http.ResponseWriter, q *http.Request, text string, code int) {
	if !strings.HasPrefix(q.URL.Path, apiPrefix) {
		http.Error(w, text, code)
		return
	}
	httpx.WriteError(w, q, code, text)
}
