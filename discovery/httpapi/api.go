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

// Source is where lookups are answered from; *catalog.Catalog is one.
type Source interface {
	// Snapshot is the newest state, nil until the first sync.
	Snapshot() *catalog.Snapshot
	// Staleness is 0 while the store is in reach, else how long it hasn't been.
	Staleness() time.Duration
}

// Client is what the API needs of the store; *sdk.Client has it. Calls are made with the request's context.
type Client interface {
	discovery.Operator
	KeepAliveOnce(ctx context.Context, id int64) (sdk.Lease, error)
}

// leaseReader is what renewals need besides, to tell what a lease has lost. *sdk.Client has it; without it they tell that the lease
// itself is gone.
type leaseReader interface {
	TimeToLive(ctx context.Context, id int64, withKeys bool) (sdk.LeaseInfo, error)
}

// Config is what an API stands on. Source and Client are needed.
type Config struct {
	Source Source
	Client Client
	Naming discovery.Naming
	// Permit tells whether the request's caller may read the keys that begin so. Nil: everybody may.
	Permit func(ctx context.Context, prefix string) error
	// Stand makes a stream's context of its request's: Permit is asked with it before each event, and goes on with whoever opened the
	// stream, however users and roles change. Nil: the request's own.
	Stand func(ctx context.Context) context.Context
	// Await returns once Source shows a revision. Nil: what Source doesn't show yet is read from the store.
	Await func(ctx context.Context, rev int64) error
	// Owed lists who watches keys that begin so in the store itself, at this member, and has yet to be sent something. Nil: nobody.
	Owed func(prefix string) []Debt
	// Deaf lists who follows services at this member but knows nothing of operators' decisions. Nil: nobody.
	Deaf   func() []string
	Logger *slog.Logger
	// Heartbeat is how often an idle stream gives a sign of life and says how far it is; 10 s if 0.
	Heartbeat time.Duration
	// MaxStale is the greatest age of a stale result. Beyond it, reads fail and streams end. Zero
	// means no limit.
	MaxStale time.Duration
}

// Debt is a client that had yet to be sent something when it was asked for.
type Debt interface {
	fmt.Stringer
	Paid() bool
}

// API serves the registry. See the package comment.
type API struct {
	cfg     Config
	hub     hub
	openapi []byte
	issued  issuedIDs
}

// New makes an API.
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
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Heartbeat <= 0 {
		cfg.Heartbeat = 10 * time.Second
	}
	a := &API{cfg: cfg, openapi: document(routes())}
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
		notFound := httpx.Errorf(http.StatusNotFound, "there is no %s: GET /v1/openapi.json lists all routes", q.URL.Path)
		a.fail(w, q, cmp.Or(httpx.CheckMethod(w, q, known), notFound))
	}}
	return handle("/v1/", httpx.Route{Handler: unmatched, Access: httpx.Public, Fallback: true})
}

func (a *API) handler(r route) http.Handler {
	return httpx.Handler{HandlerFunc: func(w http.ResponseWriter, q *http.Request) {
		err := r.check(q)
		if err == nil {
			q, err = a.inDC(q)
		}
		if err == nil {
			err = r.serve(a, w, q)
		}
		if err != nil {
			a.fail(w, q, err)
		}
	}}
}

// Changed wakes the streams of the services that have changed. It is for catalog.Config.OnChange.
func (a *API) Changed(ch catalog.Change) {
	all := ch.Old == nil || ch.Old.History() != ch.New.History() || ch.Old.LinksKnown() != ch.New.LinksKnown()
	a.hub.wake(slices.Concat(ch.Services, ch.Far), all)
}

// lostError names the instances that a lease no longer holds.
type lostError struct {
	error
	instances []string
}

func (e lostError) Unwrap() error { return e.error }

// problem is the body of every refusal.
type problem struct {
	Error     string   `json:"error" doc:"What is wrong, and what to do."`
	Instances []string `json:"instances,omitempty" doc:"Of a renewal: the registrations that are gone (404) or another program's (409), as SERVICE/ID."`
}

func (a *API) fail(w http.ResponseWriter, q *http.Request, err error) {
	if q.Context().Err() != nil {
		return // nobody listens any more
	}
	code := httpstatus.Of(err, statuses...)
	if code >= http.StatusInternalServerError {
		a.cfg.Logger.Warn("request on the registry failed", "method", q.Method, "path", q.URL.Path, "error", err)
	}
	if text := textOf(err); !httpx.DeferStream(w, q, code, text) {
		lost, _ := errors.AsType[lostError](err)
		httpx.WriteJSON(w, code, problem{text, lost.instances})
	}
}

// textOf is what a client is told. Which call on the store it was is for the log.
func textOf(err error) string {
	const open = "have it granted by muster ctl role grant-permission ROLE readwrite " + discovery.Prefix + " --prefix"
	switch {
	case errors.Is(err, sdk.ErrUnauthenticated):
		return "it isn't known who asks: give a user's name and password, his token, or a client certificate"
	case errors.Is(err, sdk.ErrPermissionDenied):
		return "permission denied: " + open
	}
	return err.Error()
}

var statuses = []httpstatus.Rule{
	{Err: discovery.ErrInvalid, Status: http.StatusBadRequest},
	{Err: discovery.ErrConflict, Status: http.StatusConflict},
	{Err: discovery.ErrNotHeld, Status: http.StatusNotFound},
	{Err: discovery.ErrNotRegistered, Status: http.StatusNotFound},
	{Err: catalog.ErrUnknownDC, Status: http.StatusNotFound},
}
