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
)

// Route is an HTTP path's line in the access table, and that of all paths below it.
type Route struct {
	Path   string
	Access Access
	// Body is how many bytes a request may bring along, or Message, or Stream.
	Body int64
	// AnyHost lets requests in whatever name they are for: monitors and load balancers know the member by names of their own.
	AnyHost bool
	// Writes tells that requests other than GET may write: they are refused at
	// once while the member has no room, as Put and Txn are.
	Writes bool
	// Cost says when its requests wait for a turn in the budget.
	Cost Cost
}

const (
	// Message is a Route's Body where requests are as long as gRPC's may be.
	Message = -1
	// Stream is that of a route whose requests may go on for as long as their connections. Its handler bounds the
	// messages in them.
	Stream = -2
)

// Routes lists every HTTP path that the client port may serve.
func Routes() []Route {
	const (
		form   = 64 << 10 // what a console or a curl command says
		record = 1 << 20  // an instance with all that it may say of itself
	)
	return []Route{
		{Path: "/version", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/health", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/livez", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/readyz", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/metrics", Access: Public, AnyHost: true},
		{Path: "/debug/pprof", Access: Admin, Body: form, Cost: Varied},
		{Path: "/v2/keys", Access: Mounted, Body: 8 << 20, Writes: true, Cost: Varied}, // values as large as v3's, three times as long in a form
		{Path: "/v2/members", Access: Mounted, Body: form, Cost: Varied},
		{Path: "/v2/machines", Access: Mounted, Cost: Varied},
		{Path: "/v2/stats", Access: User, Cost: Varied},
		{Path: "/v2/auth", Access: Mounted, Body: form, Cost: Varied},

		{Path: "/v1", Access: Public, Cost: Varied}, // nothing: what is there has a row below
		{Path: "/v1/services", Access: Mounted, Body: record, Writes: true, Cost: Varied},
		{Path: "/v1/watch", Access: Mounted, Cost: Varied},
		{Path: "/v1/heard", Access: Mounted, Cost: Varied},
		{Path: "/v1/datacenters", Access: Mounted},
		{Path: "/v1/nodes", Access: Mounted, Body: form, Writes: true, Cost: Varied},
		{Path: "/v1/leases", Access: Mounted, Body: form, Cost: Varied}, // renewals are not writes: they go on when writes are refused
		{Path: "/v1/inspect", Access: User},
		{Path: "/v1/inspect/whoami", Access: Mounted, Cost: Varied},
		{Path: "/v1/inspect/overview", Access: User}, // a row has its own turns: doctor does not wait for searches
		{Path: "/v1/inspect/top", Access: Admin},
		{Path: "/v1/sd", Access: Mounted, Cost: Varied},
		{Path: "/v1/openapi.json", Access: Public, Cost: Varied},
		// The recipes are not marked as writes: a release must pass when writes are refused.
		{Path: "/v1/locks", Access: Mounted, Body: form, Cost: Varied},
		{Path: "/v1/semaphores", Access: Mounted, Body: form, Cost: Varied},
		{Path: "/v1/elections", Access: Mounted, Body: form, Cost: Varied},
		{Path: "/v1/queues", Access: Mounted, Body: Message, Cost: Varied},
		{Path: "/v1/topics", Access: Mounted, Body: Message, Cost: Varied},

		{Path: "/console", Access: Public, Cost: Varied}, // static files: the page logs in through the APIs
		{Path: "/", Access: Public, Cost: Varied},        // the bare address, which leads browsers to the console

		{Path: "/debug/vars", Access: Admin},
		{Path: "/v3", Access: Mounted, Body: Message, Cost: Varied},
		{Path: "/v3/watch", Access: Mounted, Body: Stream, Cost: Varied},
		{Path: "/v3/lease/keepalive", Access: Mounted, Body: Stream, Cost: Varied},
		{Path: "/v3/auth/authenticate", Access: Public, Body: form, Cost: Varied},
		// Older names for /v3, which lead there and are bounded there.
		{Path: "/v3alpha", Access: Public, Body: Stream, Cost: Alias},
		{Path: "/v3beta", Access: Public, Body: Stream, Cost: Alias},
	}
}

// bodyTime is how long a client may take to send a request's body.
const bodyTime = 30 * time.Second

// RouterConfig says what a Router asks of the rest of the member.
type RouterConfig struct {
	Door *Door
	// Routes is the access table. Nil means that of a member, [Routes].
	Routes []Route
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
	cfg    RouterConfig
	routes []Route
	gates  map[*Route]*budget.Gate
	mux    *http.ServeMux
	origin *http.CrossOriginProtection

	partial atomic.Bool // more will be mounted

	mu     sync.Mutex // guards the fields below
	taken  map[string]bool
	failed error
}

// NewRouter makes one that serves nothing yet.
func NewRouter(cfg RouterConfig) *Router {
	if cfg.Routes == nil {
		cfg.Routes = Routes()
	}
	gates := map[*Route]*budget.Gate{}
	for i := range cfg.Routes {
		gates[&cfg.Routes[i]] = cfg.Budget.NewGate()
	}
	return &Router{cfg: cfg, routes: cfg.Routes, gates: gates, mux: http.NewServeMux(), origin: http.NewCrossOriginProtection(), taken: map[string]bool{}}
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

// Mount is Handle for who comes later, while requests are being served.
func (r *Router) Mount(pattern string, h http.Handler) error {
	row := r.row(pathOf(pattern))
	if row == nil {
		return fmt.Errorf("HTTP route %s is not in the access table, so nobody may call it: give it a row in door.Routes", pattern)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.taken[pattern] {
		return fmt.Errorf("HTTP route %s is mounted twice", pattern)
	}
	r.taken[pattern] = true
	r.mux.Handle(pattern, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { r.pass(w, q, row, h) }))
	return nil
}

// Partial says whether more is still to be mounted. Who asks for that meanwhile is told to come again,
// not that it doesn't exist.
func (r *Router) Partial(more bool) { r.partial.Store(more) }

// Patterns are what is mounted, in order.
func (r *Router) Patterns() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.taken))
}

// row is the longest one that covers the path.
func (r *Router) row(path string) *Route {
	var best *Route
	for i := range r.routes {
		row := &r.routes[i]
		if (path == row.Path || strings.HasPrefix(path, row.Path+"/")) && (best == nil || len(row.Path) > len(best.Path)) {
			best = row
		}
	}
	return best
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
	// Over TLS, a browser has compared the name with the certificate; no browser comes by a socket file.
	local, _ := q.Context().Value(http.LocalAddrContextKey).(net.Addr)
	c := connOf(q)
	if !(q.TLS != nil || c != nil && c.Secure || local != nil && local.Network() == "unix") && !r.known(q) {
		Deny(w, q, fmt.Sprintf("this member is not known as %q: use its address, or add the name to --host-whitelist", q.Host), http.StatusMisdirectedRequest)
		return
	}
	if Welcome(w, q, r.cfg.Origins) {
		if q.Method == http.MethodOptions {
			w.WriteHeader(http.StatusNoContent)
			return
		}
	} else if err := r.origin.Check(asWrite(q)); err != nil {
		Deny(w, q, "refused: another web site is behind this request: "+err.Error(), http.StatusForbidden)
		return
	}
	if r.partial.Load() && r.row(q.URL.Path) != nil {
		if _, pattern := r.mux.Handler(q); pattern == "" {
			w.Header().Set("Retry-After", "1")
			Deny(w, q, "this member is still starting", http.StatusServiceUnavailable)
			return
		}
	}
	r.mux.ServeHTTP(w, q)
}

// asWrite is the request as what it may turn out to be: a WebSocket begins as a GET, which any site may send, and then writes.
func asWrite(q *http.Request) *http.Request {
	if !isSocket(q) {
		return q
	}
	write := *q
	write.Method = http.MethodPost
	return &write
}

func isSocket(q *http.Request) bool { return strings.EqualFold(q.Header.Get("Upgrade"), "websocket") }

// known tells whether a request is for a host name of this member's, or for what any name will do. A web site whose name is made to
// lead here would otherwise count as of the same origin. Addresses can't be made to.
func (r *Router) known(q *http.Request) bool {
	host, _, err := net.SplitHostPort(q.Host)
	if err != nil {
		host = strings.Trim(q.Host, "[]")
	}
	address, _, _ := strings.Cut(host, "%") // of IPv6, with a zone
	if host = strings.TrimSuffix(host, "."); host == "" || strings.EqualFold(host, "localhost") || net.ParseIP(address) != nil {
		return true
	}
	for _, h := range r.cfg.Hosts {
		if h == "*" || strings.EqualFold(strings.TrimSuffix(h, "."), host) {
			return true
		}
	}
	// By what it leads to, not by the path as it stands: that may have dots in it.
	if _, pattern := r.mux.Handler(q); pattern != "" {
		if row := r.row(pathOf(pattern)); row != nil && row.AnyHost {
			return true
		}
	}
	return r.cfg.Known != nil && r.cfg.Known(q.Context(), host)
}

// pathOf is a pattern of http.ServeMux without its method and its end mark.
func pathOf(pattern string) string {
	return strings.TrimSuffix(pattern[strings.LastIndexByte(pattern, ' ')+1:], "{$}")
}

// pass lets a request through to its handler, if the route's row allows it.
func (r *Router) pass(w http.ResponseWriter, q *http.Request, row *Route, h http.Handler) {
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
			turnAway(w, q, h, err)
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
	r.serve(w, q, row, h)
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

func (r *Router) limit(row *Route) int64 {
	if row.Body == Message {
		return r.Longest()
	}
	return row.Body
}

// Longest is how long a gRPC message may be as JSON. It takes a third more as base64, and then there are the fields' names.
func (r *Router) Longest() int64 { return r.cfg.Message/3*4 + 64<<10 }

// enter finds out who makes a request.
func (r *Router) enter(q *http.Request, row *Route, c *Conn) (context.Context, error) {
	if name, password, ok := q.BasicAuth(); ok && r.cfg.Basic != nil {
		caller, err := r.cfg.Basic(q.Context(), name, password)
		if err != nil {
			return nil, err
		}
		return r.cfg.Door.EnterAs(q.Context(), row.Access, caller)
	}
	creds := Credentials{Token: tokenOf(q)}
	if c != nil {
		creds.CommonName = c.CommonName
	}
	return r.cfg.Door.Enter(q.Context(), row.Access, creds)
}

// tokenOf is what a request shows. A browser's script can't give a WebSocket any header but the protocols to choose
// from, so that there the second of them is a token if the first is "Bearer", as in etcd.
func tokenOf(q *http.Request) string {
	if isSocket(q) {
		if token, ok := strings.CutPrefix(q.Header.Get("Sec-WebSocket-Protocol"), "Bearer,"); ok {
			return strings.TrimSpace(token)
		}
	}
	return strings.TrimPrefix(q.Header.Get("Authorization"), "Bearer ")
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
