// Package inspectproxy forwards requests for /v1/inspect from the agent's etcd endpoint to a
// member, so that "muster ctl explain", "top" and "doctor" work where programs reach only the
// agent.
//
// # Invariants
//
//   - A forwarded request carries the caller's credentials, or else a placeholder token. A member
//     therefore never falls back on the agent's client certificate.
//   - Credentials are sent only to a member of the cluster that the agent is bound to.
//   - Nothing needs a quorum. In particular, a password is passed on and not exchanged for a token.
//   - A response is streamed, so its size does not affect the agent's memory use.
package inspectproxy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// Path is the prefix of the forwarded routes.
const Path = "/v1/inspect/"

const (
	// connectTimeout limits a probe of a member, and each step of connecting to it.
	connectTimeout = 2 * time.Second
	// responseTimeout is longer than the time after which a member gives up on a request.
	responseTimeout = 12 * time.Second
	// maxConcurrent limits the connections to members for one account of the memory budget.
	maxConcurrent = 8
)

// Config configures a Proxy. All fields but Local are required.
type Config struct {
	// Cluster provides the members' endpoints, and tells which cluster each belongs to.
	Cluster binding.Conn
	// TLS returns the current settings for connections to members, or nil for the defaults.
	TLS func() (*tls.Config, error)
	// LimitGuesses throttles requests that carry an unverified password.
	LimitGuesses func(ctx context.Context, name, password string, send func() error) error
	// Local is the token that stands for the host's local roles.
	Local relayed.LocalToken
}

// A Proxy is the handler for GET requests below [Path]. It expects its router to check the host name
// and the origin, and to apply the memory budget. It is safe for concurrent use.
type Proxy struct {
	cfg   Config
	turns *fairshare.Gate
	last  atomic.Pointer[string] // the endpoint that answered last
}

// New returns a Proxy.
func New(cfg Config) *Proxy { return &Proxy{cfg: cfg, turns: fairshare.NewUserGate(maxConcurrent)} }

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	ctx := q.Context()
	w.Header().Set("Via", "1.1 muster-agent")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	r, err := p.forwardThrottled(ctx, q)
	switch {
	case errors.Is(err, signin.ErrDelayed):
		p.Refuse(w, q, http.StatusTooManyRequests, errors.New("logins of this user are delayed after failed attempts; check the password"))
		return
	case err != nil:
		p.Refuse(w, q, http.StatusServiceUnavailable, err)
		return
	}
	defer r.Body.Close()
	for _, name := range []string{"Content-Type", "Retry-After"} {
		if value := r.Header.Get(name); value != "" {
			w.Header().Set(name, value)
		}
	}
	w.WriteHeader(r.StatusCode)
	if _, err := io.Copy(w, r.Body); err != nil {
		// Break the connection, so that the client does not take part of a response for the whole.
		panic(http.ErrAbortHandler)
	}
}

// Refuse writes an error in the format of the members' routes. It implements access.Refuser.
func (*Proxy) Refuse(w http.ResponseWriter, _ *http.Request, status int, err error) {
	w.Header().Set("Retry-After", "1")
	httpx.WriteJSON(w, status, map[string]any{
		"error": "The agent cannot forward the request: " + err.Error() + ".",
		"kind":  "refused.agent", "args": map[string]string{"error": err.Error()},
	})
}

// errUnverified tells LimitGuesses that a password was neither rejected nor verified. A member
// accepts any password while authentication is disabled, so a success proves nothing.
var errUnverified = errors.New("the password was not verified")

// forwardThrottled is like forward, but counts a request with a password as a login. Otherwise a
// program that guesses passwords would lock the user out for all clients of the agent.
func (p *Proxy) forwardThrottled(ctx context.Context, q *http.Request) (r *http.Response, err error) {
	c := httpx.CredentialsOf(q)
	if !c.Basic {
		return p.forward(ctx, q)
	}
	gateErr := p.cfg.LimitGuesses(ctx, c.Name, c.Password, func() error {
		switch r, err = p.forward(ctx, q); { //nolint:bodyclose // the caller closes it
		case err != nil:
			return errUnverified
		case r.StatusCode == http.StatusUnauthorized:
			return rpctypes.ErrGRPCAuthFailed
		case r.StatusCode == http.StatusTooManyRequests:
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		return errUnverified
	})
	if r == nil && err == nil {
		return nil, gateErr
	}
	return r, err
}

// forward tries the members in turn. If all fail, it returns the last error response, if any.
func (p *Proxy) forward(ctx context.Context, q *http.Request) (*http.Response, error) {
	leave, err := p.turns.Enter(ctx, budget.AccountOf(ctx))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, leave) // the turn lasts until the response has been sent
	security, err := p.cfg.TLS()
	if err != nil {
		return nil, err
	}
	var failed *http.Response
	var problems []string
	for endpoint, err := range p.members(ctx, security) {
		var r *http.Response
		if err == nil {
			r, err = p.send(ctx, endpoint, security, q)
		}
		switch {
		case err != nil:
			problems = append(problems, endpoint+": "+err.Error())
		case r.StatusCode < http.StatusInternalServerError && r.StatusCode != http.StatusNotFound:
			p.last.Store(&endpoint)
			return r, nil
		default:
			// Another member may be healthier, or have the route during an upgrade.
			body, _ := io.ReadAll(io.LimitReader(r.Body, budget.Small))
			r.Body.Close()
			r.Body, failed = io.NopCloser(bytes.NewReader(body)), r
		}
	}
	if failed != nil {
		return failed, nil
	}
	return nil, fmt.Errorf("no member responded (%s); see 'muster agent status'", strings.Join(problems, "; "))
}

// send makes the request q to one member. Only the path, the query and the credentials are passed.
func (p *Proxy) send(ctx context.Context, endpoint string, security *tls.Config, q *http.Request) (*http.Response, error) {
	base, transport := connect.HTTP(endpoint, security, connectTimeout)
	transport.ResponseHeaderTimeout, transport.DisableCompression = responseTimeout, true
	out, err := http.NewRequestWithContext(ctx, http.MethodGet, base, http.NoBody)
	if err != nil {
		return nil, err
	}
	out.URL.Path, out.URL.RawPath, out.URL.RawQuery = q.URL.Path, q.URL.RawPath, q.URL.RawQuery
	if out.URL.Scheme == "http" {
		// The agent has checked the caller's host name. The member need not know the name under
		// which the agent reaches it.
		out.Host = "localhost"
	}
	if c := httpx.CredentialsOf(q); c.Basic {
		out.SetBasicAuth(c.Name, c.Password)
	} else {
		out.Header.Set("Authorization", "Bearer "+cmp.Or(c.Token, relayed.NoToken))
		out.Header.Set(relayed.LocalKey, string(p.cfg.Local))
	}
	if q.Header.Get(relayed.NeedsLoginKey) != "" {
		out.Header.Set(relayed.NeedsLoginKey, "1")
	}
	r, err := transport.RoundTrip(out)
	if err != nil {
		return nil, fmt.Errorf("the member serves gRPC but did not answer over HTTP, as happens if it sets --listen-client-http-urls: %w", err)
	}
	return r, nil
}
