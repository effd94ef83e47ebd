package authcache

import (
	"context"
	"net/http"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// Local describes how the host's programs get its local roles. Each port gives Token to the callers
// that qualify, and from there on treats them like any holder of a token. The members decide what
// that token may do.
type Local struct {
	Token relayed.LocalToken
	User  string // see enroll.LocalUser
	// Granted reports whether the host has local roles, as far as the agent knows.
	Granted func() bool
	// Admission says how to grant the host a local role, or returns "" if that would not help.
	Admission func() string
	// Hosts holds the host names that requests may use, besides localhost and IP addresses.
	Hosts []string
}

// disqualifying lists the headers that show a request to have credentials, however malformed, or to
// be made for someone else.
var disqualifying = []string{
	"Authorization", "Sec-WebSocket-Protocol", httpx.ProbeHeader, "Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip",
}

// Qualifies reports whether a call gets the host's local roles, if there are any. The call must have
// arrived without a token or a certificate, from a loopback address or through a Unix socket. header
// returns its headers or metadata.
func (c *Callers) Qualifies(header func(name string) string) bool {
	return c.local != nil && !slices.ContainsFunc(disqualifying, func(name string) bool { return header(name) != "" })
}

// RequestQualifies is like Qualifies for any HTTP request.
func (c *Callers) RequestQualifies(q *http.Request) bool {
	if !c.Qualifies(q.Header.Get) {
		return false
	}
	_, remote := httpx.RemoteAddress(q)
	// A foreign page can reach the agent under a name of its own, and then sends no sign of a browser.
	_, trusted := httpx.TrustedHost(q, c.cfg.Local.Hosts)
	hasCertificate := q.TLS != nil && len(q.TLS.PeerCertificates) > 0
	return !remote && (trusted || q.TLS != nil) && httpx.NoPages.Check(q) == nil && !hasCertificate
}

// Admission says how to grant the local role that a qualifying call lacks. It may return "".
func (c *Cache) Admission() string { return c.cfg.Local.Admission() }

// ExplainRefusals is an interceptor for Client. It adds the admission to the refusals of local
// programs.
func (c *Callers) ExplainRefusals(
	ctx context.Context, method string, request, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, reply, cc, opts...)
	if cl := CallerOf(ctx); cl != nil && cl.unadmitted && isEtcdError(err, rpctypes.ErrGRPCInvalidAuthToken) {
		return relayed.Unadmitted(c.Admission())
	}
	return err
}

// IsLocal reports whether token is the result of LocalToken.
func (c *Callers) IsLocal(token string) bool { return c.local != nil && token == c.local.Token }

// IsLocal reports whether the caller, which may be nil, has the host's local roles.
func (cl *Caller) IsLocal() bool { return cl != nil && cl.localUser != "" }

// LocalToken returns the token of the local programs, or "" while the host has no local roles. The
// token never expires, so its login is kept in use.
func (c *Callers) LocalToken() string {
	if c.localCaller() == nil {
		return ""
	}
	in := c.LoginOf(c.local.Token)
	if in == nil {
		in = &Login{user: c.local.localUser}
		c.logins.Add(in.user, c.local.Token, in)
	}
	in.SetUsed(time.Now())
	return c.local.Token
}

// localCaller returns the caller for the local programs, or nil while the host has no local roles.
func (c *Cache) localCaller() *Caller {
	if c.local == nil || !c.cfg.Local.Granted() {
		return nil
	}
	return c.local
}
