package authcache

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// Local describes how the host's programs get its local roles, or the grants of their Unix users.
// Each listener gives a form of Token to the callers that qualify, and from there on treats them like
// any holder of a token. The members decide what that token may do.
type Local struct {
	Token relayed.LocalToken
	Node  string
	// Rights returns the host's rights, as far as the agent knows them.
	Rights func() enroll.Rights
	// ReadRights asks the cluster for them.
	ReadRights func() (enroll.Rights, error)
	// Revocation returns why the cluster refuses the host, or "".
	Revocation func() string
	// OnPort is set if a TCP port gives the local roles to every user of the host.
	OnPort bool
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

// IsLocal reports whether token is a result of LocalToken or UnixToken.
func (c *Callers) IsLocal(token string) bool {
	return c.local != nil && strings.HasPrefix(token, c.local.Token)
}

// localCallerOf returns the caller of a token for which IsLocal is true.
func (c *Callers) localCallerOf(token string) *Caller {
	if token == c.local.Token {
		return c.local
	}
	programs, _ := c.cfg.Local.Token.Parse(token) // only the agent can make such a token
	return c.unixCaller(programs.UnixUser)
}

// IsLocal reports whether the caller, which may be nil, has the host's local roles or a Unix user's grant.
func (cl *Caller) IsLocal() bool { return cl != nil && cl.localUser != "" }

// LocalToken returns the token of the local programs, or "" while the host has no local roles.
func (c *Callers) LocalToken() string {
	if !c.hasLocalRoles() {
		return ""
	}
	return c.keepLoggedIn(c.local)
}

func (c *Callers) hasLocalRoles() bool {
	return c.local != nil && len(c.cfg.Local.Rights().LocalRoles) > 0 && c.cfg.Local.Revocation() == ""
}

// keepLoggedIn returns the token of a local caller. That never expires, so its login is kept in use.
func (c *Callers) keepLoggedIn(cl *Caller) string {
	in := c.LoginOf(cl.Token)
	if in == nil {
		in = &Login{user: cl.localUser}
		c.logins.Add(in.user, cl.Token, in)
	}
	in.SetUsed(time.Now())
	return cl.Token
}
