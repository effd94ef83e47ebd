package authcache

import (
	"net/http"
	"slices"
	"time"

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
	// Hosts holds the host names that requests may use, besides localhost and IP addresses.
	Hosts []string
}

// disqualifying lists the headers that show a request to have credentials, however malformed, or to
// be made for someone else.
var disqualifying = []string{
	"Authorization", "Sec-WebSocket-Protocol", httpx.ProbeHeader, "Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip",
}

// LocalToken returns the token for a call that has arrived without a token or a certificate, from a
// loopback address or through a Unix socket. It returns "" if the call gets no local roles. header
// returns the call's headers or metadata.
func (c *Callers) LocalToken(header func(name string) string) string {
	if slices.ContainsFunc(disqualifying, func(name string) bool { return header(name) != "" }) {
		return ""
	}
	return c.localToken()
}

// LocalTokenFor is like LocalToken for any HTTP request.
func (c *Callers) LocalTokenFor(q *http.Request) string {
	if c.local == nil {
		return ""
	}
	_, remote := httpx.RemoteAddress(q)
	// A foreign page can reach the agent under a name of its own, and then sends no sign of a browser.
	_, trusted := httpx.TrustedHost(q, c.cfg.Local.Hosts)
	if remote || !trusted && q.TLS == nil || httpx.NoPages.Check(q) != nil || q.TLS != nil && len(q.TLS.PeerCertificates) > 0 {
		return ""
	}
	return c.LocalToken(q.Header.Get)
}

// IsLocal reports whether token is the result of LocalToken.
func (c *Callers) IsLocal(token string) bool { return c.local != nil && token == c.local.Token }

// IsLocal reports whether the caller, which may be nil, has the host's local roles.
func (cl *Caller) IsLocal() bool { return cl != nil && cl.localUser != "" }

// localToken returns the token of the local programs, or "" while the host has no local roles. The
// token never expires, so its login is kept in use.
func (c *Callers) localToken() string {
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
