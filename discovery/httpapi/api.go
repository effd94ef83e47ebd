package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/httpx"
	"github.com/musterhq/muster/internal/httpx/httpstatus"
	"github.com/musterhq/muster/sdk"
)

// Source provides the snapshots from which lookups are served. *catalog.Catalog implements it.
type Source interface {
	// Snapshot returns the latest state, or nil before the first sync.
	Snapshot() *catalog.Snapshot
	// Staleness returns how long the store has been unreachable, or 0 if it is reachable.
	Staleness() time.Duration
}

// Client is the store interface that the API uses, with each request's context. *sdk.Client
// implements it.
type Client interface {
	discovery.Operator
	KeepAliveOnce(ctx context.Context, id int64) (sdk.Lease, error)
}

// leaseReader is an optional extension of Client that lets renewals report lost registrations.
// Without it, they report only an expired lease.
type leaseReader interface {
	TimeToLive(ctx context.Context, id int64, withKeys bool) (sdk.LeaseInfo, error)
}

// Config configures an API. Source and Client are required.
type Config struct {
	Source Source
	Client Client
	Naming discovery.Naming
	// Permit returns an error unless the caller in ctx may read the keys with the given prefix. If
	// nil, all reads are allowed.
	Permit func(ctx context.Context, prefix string) error
	// Stand derives a stream's context from its request's context. The result is passed to Permit
	// before each event. It must keep identifying the user who opened the stream, even if users and
	// roles change. If Stand is nil, the request's context is used.
	Stand func(ctx context.Context) context.Context
	// Await blocks until Source has reached rev. If Await is nil, a request for a revision that
	// Source has not reached is served from the store.
	Await func(ctx context.Context, rev int64) error
	// Owed returns the clients that watch the prefix directly on this member and have undelivered
	// events. It may be nil.
	Owed func(prefix string) []Debt
	// Deaf returns the clients that watch services on this member but do not read overrides, and
	// therefore do not notice when an instance is drained. It may be nil.
	Deaf   func() []string
	Logger *slog.Logger
	// Heartbeat is how often an idle stream sends a [Bookmark] event. The default is 10 s.
	Heartbeat time.Duration
	// MaxStale is the greatest age of a stale result. Beyond it, reads fail and streams end. Zero
	// means no limit.
	MaxStale time.Duration
}

// A Debt is the watch backlog of one client at the time of a call to Config.Owed. String identifies
// the client, and Paid reports whether the backlog has been sent.
type Debt interface {
	fmt.Stringer
	Paid() bool
}

// An API serves the registry over HTTP.
type API struct {
	cfg     Config
	hub     hub
	openapi []byte
	issued  issuedIDs
}

// New returns an API. Call Mount to serve it.
func New(cfg Config) *API {
	if cfg.Permit == nil {
		cfg.Permit = func(context.Context, string) error { return nil }
	}
	if cfg.Stand == nil {
		cfg.Stand = func(ctx context.Context) context.Context { return ctx }
	}
	if cfg.Owed == nil {
		cfg.Owed = func(string) []Debt { return nil }
	}
	if cfg.Deaf == nil {
		cfg.Deaf = func() []string { return nil }
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Heartbeat <= 0 {
		cfg.Heartbeat = 10 * time.Second
	}
	a := &API{cfg: cfg, openapi: buildOpenAPI(routes())}
	a.hub.stale = func() bool { return cfg.Source.Staleness() > 0 }
	return a
}

// Mount passes each route to handle, with a pattern of [http.ServeMux].
func (a *API) Mount(handle func(pattern string, h http.Handler) error) error {
	known := http.NewServeMux()
	for _, r := range routes() {
		pattern := r.method + " " + r.path
		known.Handle(pattern, http.NotFoundHandler())
		if err := handle(pattern, r.declare(a.handler(r))); err != nil {
			return err
		}
	}
	unmatched := httpx.Handler{HandlerFunc: func(w http.ResponseWriter, q *http.Request) {
		notFound := httpx.Errorf(http.StatusNotFound, "there is no route %s: GET /v1/openapi.json lists all routes", q.URL.Path)
		a.writeError(w, q, cmp.Or(httpx.CheckMethod(w, q, known), notFound))
	}}
	return handle("/v1/", httpx.Route{Handler: unmatched, Access: httpx.Public, Fallback: true})
}

func (a *API) handler(r route) http.Handler {
	return httpx.Handler{HandlerFunc: func(w http.ResponseWriter, q *http.Request) {
		err := r.checkQuery(q)
		if err == nil {
			q, err = a.withRequestedDC(q)
		}
		if err == nil {
			err = r.serve(a, w, q)
		}
		if err != nil {
			a.writeError(w, q, err)
		}
	}}
}

// Changed wakes the streams of the services in ch. Use it as catalog.Config.OnChange.
func (a *API) Changed(ch catalog.Change) {
	all := ch.Old == nil || ch.Old.History() != ch.New.History() || ch.Old.LinksKnown() != ch.New.LinksKnown()
	a.hub.wake(slices.Concat(ch.Services, ch.Far), all)
}

// lostError is an error that lists the instances that are no longer attached to a lease.
type lostError struct {
	error
	instances []string
}

func (e lostError) Unwrap() error { return e.error }

// problem is the body of every error response.
type problem struct {
	Error     string   `json:"error" doc:"The problem and its remedy."`
	Instances []string `json:"instances,omitempty" doc:"For a renewal: the registrations that were removed (404) or taken over by another program (409), as SERVICE/ID."`
}

func (a *API) writeError(w http.ResponseWriter, q *http.Request, err error) {
	if q.Context().Err() != nil {
		return // the client is gone
	}
	code := httpstatus.Of(err, statuses...)
	if code >= http.StatusInternalServerError {
		a.cfg.Logger.Warn("registry request failed", "method", q.Method, "path", q.URL.Path, "error", err)
	}
	if text := clientMessage(err); !httpx.DeferStream(w, q, code, text) {
		lost, _ := errors.AsType[lostError](err)
		httpx.WriteJSON(w, code, problem{text, lost.instances})
	}
}

// clientMessage returns the message for the client. For authentication and permission errors, it
// replaces the details of the store call with a remedy.
func clientMessage(err error) string {
	const remedy = "grant it with muster ctl role grant-permission ROLE readwrite " + discovery.Prefix + " --prefix"
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated):
		return "authentication required: send a user name and password, a token or a client certificate"
	case errors.Is(err, sdk.ErrPermissionDenied):
		return "permission denied: " + remedy
	}
	return err.Error()
}

var statuses = []httpstatus.Rule{
	{Err: discovery.ErrInvalid, Status: http.StatusBadRequest},
	{Err: discovery.ErrConflict, Status: http.StatusConflict},
	{Err: discovery.ErrNotHeld, Status: http.StatusNotFound},
	{Err: discovery.ErrNotRegistered, Status: http.StatusNotFound},
	{Err: catalog.ErrUnknownDC, Status: http.StatusNotFound},
	// Registry writes are idempotent, so an unknown outcome is an ordinary transient failure.
	{Err: sdk.ErrUnknownOutcome, Status: http.StatusServiceUnavailable},
}
