package agent

import (
	"crypto/rand"
	"crypto/subtle"
	"net/http"
	"strings"
)

// behindSecret serves h only below a new random path, which it returns. Any local user can connect
// to a loopback port, but cannot read the environment in which the command gets the path.
func behindSecret(h http.Handler) (guarded http.Handler, path string) {
	secret := rand.Text()
	h = http.StripPrefix("/"+secret, h)

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		given, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		if subtle.ConstantTimeCompare([]byte(given), []byte(secret)) != 1 {
			http.Error(w, "only the sidecar's command may use this port: begin the URL with $MUSTER_REGISTRAR_URL, "+
				"or start the sidecar with --api-http", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	}), "/" + secret
}
