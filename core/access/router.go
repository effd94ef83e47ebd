package access

import (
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

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/httpx"
)

// bodyTime is how long a client may take to send a request's body.
const bodyTime = 30 * time.Second

// RouterConfig says what a Router asks of the rest of the member.
type RouterConfig struct {
	Door *Door
	// Identify, if set, returns a request's context with its caller. An agent uses it: the cluster checks the credentials, not Door.
	Identify func(*http.Request) context.Context
	// Hosts are the names this member is known by, beside localhost and addresses. One that is "*" allows any.
	Hosts []string
	// Known is asked about a name that isn't in Hosts. Nil: it is a stranger's.
	Known func(ctx context.Context, host string) bool
	// Origins are the web sites, as scheme://host:port, whose pages may talk to this member. One that is "*" allows any.
	Origins []string
	// Basic recognises who shows a password with each request. Nil: nobody can.
	Basic func(ctx context.Context, name, password string) (Caller, error)
	// Room tells how many more writes the member takes on. Nil: any number.
	Room func() (free, of int)
	// Message is how long a gRPC message may be.
	Message int64
	// Carry makes a request's context such that calls in process are made for its caller. Nil: as it is.
	Carry func(context.Context) context.Context
	// Budget bounds the memory and work of all requests. Nil means no bound.
	Budget *budget.Budget
}

// Refuser is a handler that has its own form for errors: it answers whom the door doesn't let in.
type Refuser interface {
	// Refuse gets HTTP's code for the error.
	Refuse(w http.ResponseWriter, q *http.Request, code int, err error)
}

// Router is the one place for HTTP on a port. Every request passes the same rules before its
// handler sees it: a host name that is this member's, no other web site behind it, the access table, a bounded body.
type Router struct {
	cfg RouterConfig
	mux *http.ServeMux

	partial atomic.Bool // more will be mounted

	mu     sync.Mutex              // guards the fields below
	mounts map[string]*mount       // by pattern
	gates  map[string]*budget.Gate // by Route.Path
	failed error
}

// mount is a mounted route.
type mount struct {
	Route
	gate     *budget.Gate
	fallback bool // see httpx.Route
}

// NewRouter returns a router without routes.
func NewRouter(cfg RouterConfig) *Router {
	return &Router{cfg: cfg, mux: http.NewServeMux(), mounts: map[string]*mount{}, gates: map[string]*budget.Gate{}}
}

// Handle mounts a handler at a pattern of http.ServeMux. What fails is told by Err.
func (r *Router) Handle(pattern string, h http.Handler) {
	if err := r.Mount(pattern, h); err != nil {
		r.mu.Lock()
		r.failed = errors.Join(r.failed, err)
		r.mu.Unlock()
	}
}

// Err is what went wrong in Handle: a route without a row must fail the start.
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
	r.mux.HandleFunc(pattern, func(w http.ResponseWriter, q *http.Request) { r.pass(w, q, m) })
	return nil
}

// Partial says whether more is still to be mounted. Who asks for that meanwhile is told to come again,
// not that it doesn't exist.
func (r *Router) Partial(more bool) { r.partial.Store(more) }

// Patterns are what is mounted, in order.
func (r *Router) Patterns() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.mounts))
}

type connKey struct{}

// ConnContext is for http.Server's field of that name: it keeps what the connection knows about the client.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

func connOf(q *http.Request) *Conn {
	c, _ := q.Context().Value(connKey{}).(*Conn)
	return c
}

// Remote is the address of the client whose HTTP request a context belongs to; empty if it is none's.
func Remote(ctx context.Context) string {
	if c, ok := ctx.Value(connKey{}).(*Conn); ok {
		return c.Conn.RemoteAddr().String()
	}
	return ""
}

// ServeHTTP implements http.Handler.
func (r *Router) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	if q.ContentLength != 0 {
		// net/http reads the rest of a body that the handler has left, and sets no deadline for that.
		defer func() { _ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTime)) }()
	}
	// Over TLS, a browser has compared the name with the certificate.
	if c := connOf(q); q.TLS == nil && (c == nil || !c.Secure) && !r.known(q) {
		Deny(w, q, fmt.Sprintf("this member is not known as %q: use its address, or add the name to --host-whitelist", q.Host), http.StatusMisdirectedRequest)
		return
	}
	if Welcome(w, q, r.cfg.Origins) {
		if q.Method == http.MethodOptions {
			w.WriteHeader(http.StatusNoContent)
			return
		}
	} else if err := httpx.NoCrossOriginWrites.Check(q); err != nil {
		Deny(w, q, "refused: another web site is behind this request: "+err.Error(), http.StatusForbidden)
		return
	}
	if r.partial.Load() && (strings.HasPrefix(q.URL.Path, apiPrefix) || routeFor(q.URL.Path, nil).Access != Closed) {
		if _, pattern := r.mux.Handler(q); pattern == "" {
			w.Header().Set("Retry-After", "1")
			Deny(w, q, "this member is still starting", http.StatusServiceUnavailable)
			return
		}
	}
	r.mux.ServeHTTP(w, q)
}

// known tells whether a request is for a host name of this member's, or for what any name will do. A web site whose name is made to
// lead here would otherwise count as of the same origin. Addresses can't be made to.
func (r *Router) known(q *http.Request) bool {
	host, trusted := httpx.TrustedHost(q, r.cfg.Hosts)
	if trusted {
		return true
	}
	// Go by the matched pattern, because the path may contain dot segments.
	_, pattern := r.mux.Handler(q)
	r.mu.Lock()
	m := r.mounts[pattern]
	r.mu.Unlock()
	if m != nil && m.AnyHost {
		return true
	}
	return r.cfg.Known != nil && r.cfg.Known(q.Context(), host)
}

// pathOf is a pattern of http.ServeMux without its method and its end mark.
func pathOf(pattern string) string {
	return strings.TrimSuffix(pattern[strings.LastIndexByte(pattern, ' ')+1:], "{$}")
}

// pass lets a request through to its handler, if the route's row allows it.
func (r *Router) pass(w http.ResponseWriter, q *http.Request, row *mount) {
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
	if r.cfg.Door.Asks(row.Access) {
		ctx, err := r.enter(q, row, c)
		if err != nil {
			turnAway(w, q, row.Handler, err)
			return
		}
		q = q.WithContext(ctx)
	}
	if r.cfg.Carry != nil && row.Access != Public { // also while users are off: the journal wants the client's address
		q = q.WithContext(r.cfg.Carry(q.Context()))
	}
	if q.Body != nil && q.Body != http.NoBody && row.Body != Stream {
		q.Body = &timedBody{ReadCloser: http.MaxBytesReader(w, q.Body, r.limit(row)), control: http.NewResponseController(w)}
	}
	r.serve(w, q, row)
}

func turnAway(w http.ResponseWriter, q *http.Request, h http.Handler, err error) {
	code := http.StatusUnauthorized
	switch {
	case errors.Is(err, ErrForbidden):
		code = http.StatusForbidden
	case errors.Is(err, ErrThrottled):
		code = http.StatusTooManyRequests
		w.Header().Set("Retry-After", "1")
	case errors.Is(err, ErrUnsure):
		code = http.StatusServiceUnavailable
		w.Header().Set("Retry-After", "1")
	}
	if own, ok := h.(Refuser); ok {
		own.Refuse(w, q, code, err)
		return
	}
	http.Error(w, err.Error(), code)
}

func (r *Router) limit(row *mount) int64 {
	if row.Body == Message {
		return r.Longest()
	}
	return row.Body
}

// Longest is how long a gRPC message may be as JSON. It takes a third more as base64, and then there are the fields' names.
func (r *Router) Longest() int64 { return r.cfg.Message/3*4 + 64<<10 }

// enter finds out who makes a request.
func (r *Router) enter(q *http.Request, row *mount, c *Conn) (context.Context, error) {
	given := httpx.CredentialsOf(q)
	if given.Basic && r.cfg.Basic != nil {
		caller, err := r.cfg.Basic(q.Context(), given.Name, given.Password)
		if err != nil {
			return nil, err
		}
		return r.cfg.Door.EnterAs(q.Context(), row.Access, caller)
	}
	creds := Credentials{Token: given.Token}
	if c != nil {
		creds.CommonName = c.CommonName
	}
	return r.cfg.Door.Enter(q.Context(), row.Access, creds)
}

// timedBody gives a client bodyTime for all of a body, and what comes after it as long as it likes.
type timedBody struct {
	io.ReadCloser
	control *http.ResponseController
	begun   bool
}

func (b *timedBody) Read(p []byte) (int, error) {
	if !b.begun {
		b.begun = true
		// A connection without deadlines is in process, or a test's.
		_ = b.control.SetReadDeadline(time.Now().Add(bodyTime))
	}
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		_ = b.control.SetReadDeadline(time.Time{})
	}
	return n, err
}
