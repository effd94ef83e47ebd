package access

import (
	"context"
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
)

// AuthorizeScrape authenticates a request to a public route, which may have arrived on a port without
// protection. It returns an error unless the caller could also read from the client port. If that port
// requires a certificate, needsCertificate must be set.
func (r *Router) AuthorizeScrape(ctx context.Context, q *http.Request, needsCertificate bool) (context.Context, error) {
	c := connOf(q)
	if r.cfg.Authorizer.NeedsCaller(User) {
		return r.authorize(q.WithContext(ctx), &mount{Access: User, Outage: httpx.LastKnownUsers}, c)
	}

	secure := (q.TLS != nil && len(q.TLS.VerifiedChains) > 0) || (c != nil && c.Secure)
	_, trusted := httpx.TrustedHost(q, r.cfg.Hosts)
	mayBeRebound := !trusted && strings.HasPrefix(q.UserAgent(), "Mozilla/") // see acceptsHost
	if (c != nil && c.NeedsLogin) || (!secure && (needsCertificate || mayBeRebound)) {
		return nil, ErrUnauthenticated
	}
	return ctx, nil
}
