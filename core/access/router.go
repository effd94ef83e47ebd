package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// bodyTimeout is how long a client may take to send a request's body.
const bodyTimeout = 30 * time.Second

// RouterConfig configures a Router.
type RouterConfig struct {
	Authorizer *Authorizer
	// Identify, if set, returns the request's context with the caller's identity added. An agent
	// uses Identify instead of Authorizer, because it leaves the checking of credentials to the
	// cluster.
	Identify func(*http.Request) context.Context
	// Hosts are the accepted host names, besides localhost and IP addresses. "*" accepts any name.
	Hosts []string
	// Known, if set, is called for a host name that is not in Hosts. It reports whether to accept
	// the name anyway.
	Known func(ctx context.Context, host string) bool
	// Origins lists the sites (scheme://host:port) whose pages may call this member, or "*".
	Origins []string
	// Basic authenticates HTTP basic credentials. If it is nil, basic credentials are not accepted.
	Basic func(ctx context.Context, name, password string) (Caller, error)
	// Room returns how much of the member's capacity for pending writes is free, and the total
	// capacity. If Room is nil, the capacity is unlimited.
	Room func() (free, of int)
	// Message is the maximum size of a gRPC message.
	Message int64
	// Carry, if set, derives a context from a request's context. In-process calls made with the
	// derived context run with the identity of the request's caller.
	Carry func(context.Context) context.Context
	// Refused, if set, is called when the Authorizer refuses a request to the route with the given path.
	Refused func(path, user, from string, err error)
	// Budget bounds the memory and work of all requests. Nil means no bound.
	Budget *budget.Budget
	// Hold, if set, counts the memory of a request to the route with the given path while it is
	// served. If it fails, the request gets status 429.
	Hold func(q *http.Request, path string) (release func(), err error)
}

// A Refuser is a handler that writes the router's rejections in its own error format.
type Refuser interface {
	// Refuse writes an error response with the given HTTP status code.
	Refuse(w http.ResponseWriter, q *http.Request, code int, err error)
}

// A Router dispatches all HTTP requests on a port. Before it calls a handler, it checks the host
// name, the origin and the route's access level, and limits the size of the body.
type Router struct {
	cfg RouterConfig
	mux *http.ServeMux

	partial atomic.Bool // more routes will be mounted

	mu     sync.Mutex              // guards the fields below
	mounts map[string]*mount       // by pattern
	gates  map[string]*budget.Gate // by Route.Path
	failed error
}

// A mount is a route that has been added to the router.
type mount struct {
	Route
	gate     *budget.Gate
	fallback bool // handles unknown paths; see httpx.Route.Fallback
}

// NewRouter returns a router without routes.
func NewRouter(cfg RouterConfig) *Router {
	return &Router{cfg: cfg, mux: http.NewServeMux(), mounts: map[string]*mount{}, gates: map[string]*budget.Gate{}}
}

// Handle mounts a handler at an http.ServeMux pattern. Failures are reported by Err.
func (r *Router) Handle(pattern string, h http.Handler) {
	if err := r.Mount(pattern, h); err != nil {
		r.mu.Lock()
		r.failed = errors.Join(r.failed, err)
		r.mu.Unlock()
	}
}

// Err returns the errors from calls to Handle. The server must not start if there are any.
func (r *Router) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed
}

// Mount is like Handle but returns the error. It may be called while requests are being served.
// Unless the pattern is part of etcd's API, h must be a [Route] or an httpx.Route.
func (r *Router) Mount(pattern string, h http.Handler) error {
	declared, _ := h.(httpx.Route)
	m := &mount{Route: routeFor(pathOf(pattern), h), fallback: declared.Fallback}
	if m.Access == Closed {
		return fmt.Errorf("HTTP route %s is not in the access table and declares no access: wrap its handler in an access.Route", pattern)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mounts[pattern] != nil {
		return fmt.Errorf("HTTP route %s is mounted twice", pattern)
	}
	if r.gates[m.Path] == nil {
		r.gates[m.Path] = r.cfg.Budget.NewGate()
	}
	r.mounts[pattern], m.gate = m, r.gates[m.Path]
	r.mux.HandleFunc(pattern, func(w http.ResponseWriter, q *http.Request) {
		if wrapped, ok := w.(*relativeRedirects); ok {
			w = wrapped.ResponseWriter
		}
		r.dispatch(w, q, m)
	})
	return nil
}

// Partial tells the router whether more routes will be mounted later. While more is true, a request
// for an API route that is not mounted gets status 503 instead of 404.
func (r *Router) Partial(more bool) { r.partial.Store(more) }

// Patterns returns the mounted patterns, sorted.
func (r *Router) Patterns() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.mounts))
}

type connKey struct{}

// ConnContext stores the connection in ctx. Use it as the ConnContext of an http.Server.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// NetConn returns the connection of the HTTP request that ctx belongs to, or nil.
func NetConn(ctx context.Context) net.Conn {
	c, _ := ctx.Value(connKey{}).(net.Conn)
	return c
}

func connOf(q *http.Request) *Conn {
	c, _ := q.Context().Value(connKey{}).(*Conn)
	return c
}

// Remote returns the client address of the HTTP request that ctx belongs to, or "".
func Remote(ctx context.Context) string {
	if c, ok := ctx.Value(connKey{}).(*Conn); ok {
		return c.Conn.RemoteAddr().String()
	}
	return ""
}

// ClientOf describes the client of the connection on which q arrived.
func ClientOf(q *http.Request) Client {
	if c := connOf(q); c != nil {
		return c.Client
	}
	return Client{}
}

// ServeHTTP implements http.Handler.
func (r *Router) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if q.ContentLength != 0 {
		// net/http drains an unread body without a deadline, so set one.
		defer func() { _ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout)) }()
	}
	// Check the host name only on plaintext connections. Over TLS, the browser has already checked
	// it against the certificate.
	if c := connOf(q); q.TLS == nil && (c == nil || !c.Secure) && !r.acceptsHost(q) {
		Deny(w, q, fmt.Sprintf("host name %q is not allowed: connect to this member's IP address, or add the name to --host-whitelist", q.Host), http.StatusMisdirectedRequest)
		return
	}
	if AllowOrigin(w, q, r.cfg.Origins) {
		if q.Method == http.MethodOptions {
			w.WriteHeader(http.StatusNoContent)
			return
		}
	} else if err := httpx.NoCrossOriginWrites.Check(q); err != nil {
		Deny(w, q, "refused a cross-origin request from another web site: "+err.Error(), http.StatusForbidden)
		return
	}
	if r.partial.Load() && (strings.HasPrefix(q.URL.Path, apiPrefix) || routeFor(q.URL.Path, nil).Access != Closed) {
		if _, pattern := r.mux.Handler(q); pattern == "" {
			w.Header().Set("Retry-After", "1")
			Deny(w, q, "this member is still starting", http.StatusServiceUnavailable)
			return
		}
	}
	r.mux.ServeHTTP(&relativeRedirects{w, q.URL.EscapedPath()}, q)
}

// acceptsHost reports whether the request's host name is allowed, or its route accepts any host.
// The check prevents DNS rebinding, in which another site points its own name at this server so
// that browsers treat both as one origin. IP addresses cannot be rebound.
func (r *Router) acceptsHost(q *http.Request) bool {
	host, trusted := httpx.TrustedHost(q, r.cfg.Hosts)
	if trusted {
		return true
	}
	// Look up the route by the pattern that the mux matches, not by the path, which may contain "."
	// or ".." segments.
	_, pattern := r.mux.Handler(q)
	r.mu.Lock()
	m := r.mounts[pattern]
	r.mu.Unlock()
	if m != nil && m.AnyHost {
		return true
	}
	return r.cfg.Known != nil && r.cfg.Known(q.Context(), host)
}

// pathOf returns an http.ServeMux pattern without its method and its "{$}" suffix.
func pathOf(pattern string) string {
	return strings.TrimSuffix(pattern[strings.LastIndexByte(pattern, ' ')+1:], "{$}")
}

// dispatch applies the route's rules to a request and then calls its handler.
func (r *Router) dispatch(w http.ResponseWriter, q *http.Request, row *mount) {
	if row.fallback {
		if err := httpx.CheckMethod(w, q, r.mux); err != nil {
			Deny(w, q, err.Error(), http.StatusMethodNotAllowed)
			return
		}
	}
	c := connOf(q)
	if row.Writes && q.Method != http.MethodGet && q.Method != http.MethodHead && r.cfg.Room != nil {
		if free, _ := r.cfg.Room(); free <= 0 {
			if c != nil {
				c.Refused()
			}
			w.Header().Set("Retry-After", "1")
			Deny(w, q, "etcdserver: too many requests", http.StatusTooManyRequests)
			return
		}
	}
	if r.cfg.Identify != nil {
		q = q.WithContext(r.cfg.Identify(q))
	}
	if r.cfg.Authorizer.NeedsCaller(row.Access) {
		ctx, err := r.authorize(q, row, c)
		if err != nil {
			r.noteRefusal(cmp.Or(ctx, q.Context()), row, c, err)
			writeAuthError(w, q, row.Handler, err)
			return
		}
		c.NoteCaller(ctx)
		q = q.WithContext(ctx)
	} else if err := r.cfg.Authorizer.AdmitWithoutCertificate(row.Access, c, func() bool {
		return q.Header.Get(relayed.NeedsLoginKey) != ""
	}); err != nil {
		Deny(w, q, err.Error(), http.StatusForbidden)
		return
	}
	// Call Carry even if authentication is disabled: it also passes on the client's address, which
	// the journal records with each write.
	if r.cfg.Carry != nil && row.Access != Public {
		q = q.WithContext(r.cfg.Carry(q.Context()))
	}
	if q.Body != nil && q.Body != http.NoBody && row.Body != Stream {
		q.Body = &timedBody{ReadCloser: http.MaxBytesReader(w, q.Body, r.bodyLimit(row)), control: http.NewResponseController(w)}
	}
	r.serveHeld(w, q, row)
}

func (r *Router) noteRefusal(ctx context.Context, row *mount, c *Conn, err error) {
	user := From(ctx).User
	if user == "" && c != nil {
		user = c.CommonName
	}
	if r.cfg.Refused != nil {
		r.cfg.Refused(row.Path, user, Remote(ctx), err)
	}
}

func writeAuthError(w http.ResponseWriter, q *http.Request, h http.Handler, err error) {
	code := http.StatusUnauthorized
	switch {
	case errors.Is(err, ErrForbidden):
		code = http.StatusForbidden
	case errors.Is(err, ErrThrottled):
		code = http.StatusTooManyRequests
		w.Header().Set("Retry-After", "1")
	case errors.Is(err, ErrUnavailable):
		code = http.StatusServiceUnavailable
		w.Header().Set("Retry-After", "1")
	}
	if own, ok := h.(Refuser); ok {
		own.Refuse(w, q, code, err)
		return
	}
	http.Error(w, err.Error(), code)
}

func (r *Router) bodyLimit(row *mount) int64 {
	if row.Body == Message {
		return r.MaxJSONBytes()
	}
	return row.Body
}

// MaxJSONBytes returns the maximum size of a gRPC message encoded as JSON. It adds a third for
// base64, and a fixed amount for the field names.
func (r *Router) MaxJSONBytes() int64 { return r.cfg.Message/3*4 + 64<<10 }

// authorize authenticates a request and checks its access to the route.
func (r *Router) authorize(q *http.Request, row *mount, c *Conn) (context.Context, error) {
	given := httpx.CredentialsOf(q)
	creds := Credentials{Token: given.Token}
	if c != nil {
		creds.CommonName, creds.Key = c.CommonName, c.Key
	}
	if l, ok := relayed.LocalToken(q.Header.Get(relayed.LocalKey)).Parse(creds.Token); ok {
		creds.Token, creds.Local = "", new(l)
	}
	outage, fallback := row.Outage, r.cfg.Authorizer.fallback
	// A WebSocket begins with a GET request, but may then carry writes.
	if fallback == nil || q.Method != http.MethodGet || httpx.IsWebSocket(q) {
		outage = httpx.NeedsQuorum
	}
	if outage == httpx.LastKnownUsers {
		if given.Basic {
			creds.Password = &Password{given.Name, given.Password, Remote(q.Context())}
		}
		return r.cfg.Authorizer.AuthorizeLastKnown(q.Context(), row.Access, creds)
	}
	if outage == httpx.ReadOnlyTokens {
		if caller, ok := fallback.ByReadOnlyToken(given.Token); ok {
			return r.cfg.Authorizer.AuthorizeAs(q.Context(), row.Access, caller)
		}
	}
	if given.Basic && r.cfg.Basic != nil {
		caller, err := r.cfg.Basic(q.Context(), given.Name, given.Password)
		if err != nil {
			return nil, err
		}
		return r.cfg.Authorizer.AuthorizeAs(q.Context(), row.Access, caller)
	}
	return r.cfg.Authorizer.Authorize(q.Context(), row.Access, creds)
}

// timedBody is a request body that the client must send completely within bodyTimeout. Once the
// body has been read, the deadline is cleared.
type timedBody struct {
	io.ReadCloser
	control *http.ResponseController
	begun   bool
}

func (b *timedBody) Read(p []byte) (int, error) {
	if !b.begun {
		b.begun = true
		// Ignore the error: only in-process and test connections do not support deadlines.
		_ = b.control.SetReadDeadline(time.Now().Add(bodyTimeout))
	}
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		_ = b.control.SetReadDeadline(time.Time{})
	}
	return n, err
}
