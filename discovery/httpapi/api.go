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

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/forget"
	"github.com/musterhq/muster/sdk"
)

// Source provides the snapshots from which lookups are served. *catalog.Catalog implements it. A
// source of partial snapshots also needs the catalog's Require and Pin methods.
type Source interface {
	// Snapshot returns the latest state, or nil before the first sync.
	Snapshot() *catalog.Snapshot
	// Staleness returns how long the store has been unreachable, or 0 if it is reachable.
	Staleness() time.Duration
}

// Client is the interface through which the API accesses the store. The API passes each request's
// context to its methods. *sdk.Client implements it.
type Client interface {
	registry.Operator
	KeepAliveOnce(ctx context.Context, id int64) (sdk.Lease, error)
}

// leaseReader is an optional extension of Client. If the client implements it, a renewal can report
// which registrations were lost. Otherwise a renewal can report only that the whole lease has
// expired.
type leaseReader interface {
	TimeToLive(ctx context.Context, id int64, withKeys bool) (sdk.LeaseInfo, error)
}

// Config configures an API. Source and Client are required.
type Config struct {
	Source Source
	Client Client
	Naming registry.Naming
	// Node is the node of a registration that names none. If it is empty, the node is derived from
	// the host name in the request's headers, if any.
	Node string
	// IsLocalAddr, if set, reports whether an IP address or host name is one of Node's. Node is then
	// the default only at such an address, or for a caller that has local roles or names its host.
	IsLocalAddr func(addr string) bool
	// HasLocalRoles, if set, reports whether the caller in ctx acts with the local roles of Node. The
	// cluster verifies the node of such a caller.
	HasLocalRoles func(ctx context.Context) bool
	// Hold watches a program until h.Wait returns. The context is that of Stand, from which Hold must
	// fill in h.Conn. Its errors are gRPC statuses. If it is nil, requests for presence get 501.
	Hold func(ctx context.Context, h presence.Holder) error
	// Permit returns an error unless the caller in ctx may read the keys with the given prefix. If
	// nil, all reads are allowed.
	Permit func(ctx context.Context, prefix string) error
	// Stand derives the context of a stream from the context of the request that opened it. The
	// stream's context is passed to Permit before each event. That context must keep identifying
	// the user who opened the stream, even if users and roles change. If Stand is nil, the
	// request's context is used.
	Stand func(ctx context.Context) context.Context
	// Await blocks until Config.Source has reached rev. If Await is nil, requests for later
	// revisions than the source has are served from the store instead.
	Await func(ctx context.Context, rev int64) error
	// Owed, if not nil, returns one Debt for each client that has undelivered watch events. It
	// covers the clients that watch the prefix directly on this member. It is called for the whole
	// registry, and for the instance prefix of each awaited service.
	Owed   func(prefix string) []Debt
	Logger *slog.Logger
	// Heartbeat is how often an idle stream sends a [Bookmark] event. The default is 10 s.
	Heartbeat time.Duration
	// MaxStale is the greatest age of a stale result. Beyond it, reads fail and streams end. Zero
	// means no limit.
	MaxStale time.Duration
}

// A Debt holds the watch events that were not yet sent to one client when Config.Owed was called.
// Its String method identifies the client. Its Paid method reports whether those events have since
// been sent.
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
	encoded instanceCache
}

// New returns an API. Call Mount to serve it.
func New(cfg Config) *API {
	if cfg.Permit == nil {
		cfg.Permit = func(context.Context, string) error { return nil }
	}
	if cfg.Stand == nil {
		cfg.Stand = func(ctx context.Context) context.Context { return ctx }
	}
	if cfg.Hold == nil {
		cfg.Hold = func(context.Context, presence.Holder) error {
			return status.Error(codes.Unimplemented, "this server does not watch programs")
		}
	}
	if cfg.Owed == nil {
		cfg.Owed = func(string) []Debt { return nil }
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Heartbeat <= 0 {
		cfg.Heartbeat = 10 * time.Second
	}
	a := &API{cfg: cfg, openapi: buildOpenAPI(routes())}
	a.hub.stale = func() bool { return cfg.Source.Staleness() > 0 }
	return a
}

// Mount registers each route by calling the function "handle" with the route's [http.ServeMux]
// pattern and handler.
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
			err = a.selectDC(q)
		}
		if err == nil {
			err = r.serve(a, w, q)
		}
		if err != nil {
			a.writeError(w, q, err)
		}
	}}
}

// Changed wakes the streams that watch any of the services listed in the change. Use it as
// catalog.Config.OnChange.
func (a *API) Changed(ch catalog.Change) {
	all := ch.Old == nil || ch.Old.History() != ch.New.History() || ch.Old.LinksKnown() != ch.New.LinksKnown() ||
		ch.Old.Partial() != ch.New.Partial() || len(ch.Refused) > 0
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
	const remedy = "grant it with muster ctl role grant-permission ROLE readwrite " + registry.Prefix + " --prefix"
	switch {
	case relayed.Admission(err) != "":
		return "authentication required: " + relayed.Admission(err)
	case errors.Is(err, sdk.ErrUnauthenticated):
		return "authentication required: send a user name and password, a token or a client certificate; " +
			"a host's local roles (muster ctl host-group) apply only to local requests to its agent, without credentials or a proxy"
	case errors.Is(err, sdk.ErrPermissionDenied):
		return cmp.Or(httpstatus.ReasonedDenial(err), "permission denied: "+remedy)
	}
	return err.Error()
}

var statuses = []httpstatus.Rule{
	{Err: registry.ErrInvalid, Status: http.StatusBadRequest},
	{Err: registry.ErrConflict, Status: http.StatusConflict},
	{Err: registry.ErrDrained, Status: http.StatusConflict},
	{Err: registry.ErrNotHeld, Status: http.StatusNotFound},
	{Err: registry.ErrNotRegistered, Status: http.StatusNotFound},
	{Err: forget.ErrUp, Status: http.StatusConflict},
	{Err: forget.ErrNoRecord, Status: http.StatusNotFound},
	{Err: catalog.ErrUnknownDC, Status: http.StatusNotFound},
	// Registry writes are idempotent, so a write with an unknown outcome can simply be retried.
	{Err: sdk.ErrUnknownOutcome, Status: http.StatusServiceUnavailable},
}
