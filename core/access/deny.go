package access

import (
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
)

// apiPrefix is the start of the paths of Muster's own APIs, as opposed to etcd's.
const apiPrefix = "/v1/"

// Deny rejects a request before it reaches a handler. It responds with plain text on etcd's routes,
// and with JSON on Muster's.
func Deny(w http.ResponseWriter, q *http.Request, text string, code int) {
	if !strings.HasPrefix(q.URL.Path, apiPrefix) {
		http.Error(w, text, code)
		return
	}
	httpx.WriteError(w, q, code, text)
}
