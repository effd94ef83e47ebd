package agent

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
)

// While authentication is disabled, only client certificates protect a cluster. Every user of a host
// can reach the agent's TCP ports, and would act with the agent's certificate there. The ports
// therefore serve only lookups, which DNS answers for everyone too.

var errLending = errors.New("the cluster has authentication disabled, and the agent lends its certificate to no " +
	"caller of a TCP port: run 'muster ctl auth enable' with a certificate, " +
	"or start the agent with a unix:PATH address for trusted programs, or with --allow-insecure")

// These hold the prefixes of the paths for which GET changes nothing, and reads only the registry or
// the agent's state.
var (
	httpLookups = []string{
		"/v1/services", "/v1/watch", "/v1/nodes", "/v1/heard", "/v1/sd/", "/v1/datacenters", "/v1/openapi.json",
		"/v1/agent/services", "/metrics", "/livez", "/readyz",
	}
	consulLookups = []string{
		"/v1/health/", "/v1/catalog/", "/v1/status/", "/v1/agent/self", "/v1/agent/members", "/v1/agent/services",
		"/v1/agent/checks", "/v1/agent/health/",
	}
)

// lendingRefusal returns the error for callers of TCP ports while authentication is disabled, or nil
// if they may be served.
func (a *agent) lendingRefusal() error {
	if a.cfg.allowInsecure || (a.identity == nil && a.cfg.access.Cert == "") {
		return nil
	}
	return errLending
}

// checkLending returns an error if serving q would lend the agent's certificate to its caller.
func (a *agent) checkLending(q *http.Request, lookups []string) error {
	_, isTCP := q.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	certified := q.TLS != nil && len(q.TLS.VerifiedChains) > 0
	if !isTCP || certified || a.lendingRefusal() == nil || isLookup(q, lookups) {
		return nil
	}

	enabled, err := a.callers.AuthEnabled(q.Context())
	if enabled {
		return nil
	}
	return cmp.Or(err, httpx.Errorf(http.StatusForbidden, "Permission denied: %v", errLending))
}

func isLookup(q *http.Request, lookups []string) bool {
	// Dot segments may be part of a key, and then lead to no other route.
	if (q.Method != http.MethodGet && q.Method != http.MethodHead) || strings.Contains(q.URL.Path, "..") {
		return false
	}
	clean := path.Clean(q.URL.Path)
	return slices.ContainsFunc(lookups, func(prefix string) bool { return strings.HasPrefix(clean, prefix) })
}

// guardLending wraps a listener so that its TCP connections close when authentication is disabled.
// checkLending cannot end a stream.
func (a *agent) guardLending(l net.Listener) net.Listener {
	if a.lendingRefusal() == nil || l.Addr().Network() != "tcp" {
		return l
	}
	return guardedListener{l, a.callers.AuthState}
}

type guardedListener struct {
	net.Listener
	state func() access.AuthState
}

func (l guardedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return access.Guard(c, l.state), nil
}

// withoutLending returns a.router with the check of checkLending.
func (a *agent) withoutLending() http.Handler {
	return budgeted{http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if err := a.checkLending(q, httpLookups); err != nil {
			access.Deny(w, q, err.Error(), httpstatus.Of(err))
			return
		}
		a.router.ServeHTTP(w, q)
	})}
}
