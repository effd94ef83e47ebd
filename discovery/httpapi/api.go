package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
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

// Mount hands each route to handle, as a pattern of http.ServeMux.
func (a *API) Mount(handle func(pattern string, h http.Handler) error) error {
	for _, r := range routes() {
		err := handle(r.method+" "+r.path, mounted{func(w http.ResponseWriter, q *http.Request) {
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
		}})
		if err != nil {
			return err
		}
	}
	return handle("/v1/", mounted{a.nowhere()})
}

// nowhere answers requests that no route takes, in the form of all refusals here.
func (a *API) nowhere() http.HandlerFunc {
	known, methods := http.NewServeMux(), map[string]bool{}
	for _, r := range routes() {
		known.Handle(r.method+" "+r.path, http.NotFoundHandler())
		methods[r.method] = true
	}
	return func(w http.ResponseWriter, q *http.Request) {
		var allowed []string
		for _, m := range slices.Sorted(maps.Keys(methods)) {
			probe := http.Request{Method: m, URL: q.URL, Host: q.Host}
			if _, pattern := known.Handler(&probe); pattern != "" {
				allowed = append(allowed, m)
			}
		}
		if len(allowed) == 0 {
			a.fail(w, q, refuse(http.StatusNotFound, "there is no %s: GET /v1/openapi.json lists all routes", q.URL.Path))
			return
		}
		w.Header().Set("Allow", strings.Join(allowed, ", "))
		a.fail(w, q, refuse(http.StatusMethodNotAllowed, "%s doesn't take %s: use %s", q.URL.Path, q.Method, strings.Join(allowed, " or ")))
	}
}

// mounted is a route that also answers whom the member's front door doesn't let in.
type mounted struct{ http.HandlerFunc }

// Refuse answers like every refusal here.
func (mounted) Refuse(w http.ResponseWriter, q *http.Request, code int, err error) {
	refused(w, q, code, problem{Error: err.Error()})
}

// refused answers with a refusal. Browsers' EventSource gives up for good at any answer but 200, and comes back after a stream that
// has ended: so what passes is told to a stream's client in a stream.
func refused(w http.ResponseWriter, q *http.Request, code int, p problem) {
	if passing := code == http.StatusServiceUnavailable || code == http.StatusTooManyRequests; passing && streams(q) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("Cache-Control", "no-store")
		_, _ = fmt.Fprintf(w, "retry: 1000\n: %s\n\n", strings.ReplaceAll(p.Error, "\n", " "))
		return
	}
	reply(w, code, p)
}

// streams tells that a request wants a stream of events.
func streams(q *http.Request) bool {
	return strings.Contains(q.Header.Get("Accept"), "text/event-stream")
}

// Changed wakes the streams of the services that have changed. It is for catalog.Config.OnChange.
func (a *API) Changed(ch catalog.Change) {
	all := ch.Old == nil || ch.Old.History() != ch.New.History() || ch.Old.LinksKnown() != ch.New.LinksKnown()
	a.hub.wake(slices.Concat(ch.Services, ch.Far), all)
}

// refusal is an answer other than success.
type refusal struct {
	code      int
	text      string
	instances []string // which it is about, if the request names none
}

func (r refusal) Error() string { return r.text }

func refuse(code int, format string, args ...any) error {
	return refusal{code: code, text: fmt.Sprintf(format, args...)}
}

// problem is the body of every refusal.
type problem struct {
	Error     string   `json:"error" doc:"What is wrong, and what to do."`
	Instances []string `json:"instances,omitempty" doc:"Of a renewal: the registrations that are gone (404) or another program's (409), as SERVICE/ID."`
}

func (a *API) fail(w http.ResponseWriter, q *http.Request, err error) {
	if q.Context().Err() != nil {
		return // nobody listens any more
	}
	code := statusOf(err)
	if code >= http.StatusInternalServerError {
		a.cfg.Logger.Warn("request on the registry failed", "method", q.Method, "path", q.URL.Path, "error", err)
	}
	var r refusal
	errors.As(err, &r)
	refused(w, q, code, problem{textOf(err), r.instances})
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

// statusOf is the one table from errors to HTTP's codes.
func statusOf(err error) int {
	var r refusal
	var tooLong *http.MaxBytesError
	switch {
	case errors.As(err, &r):
		return r.code
	case errors.As(err, &tooLong):
		return http.StatusRequestEntityTooLarge
	case errors.Is(err, discovery.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, discovery.ErrConflict):
		return http.StatusConflict
	case errors.Is(err, sdk.ErrLeaseNotFound), errors.Is(err, discovery.ErrNotHeld), errors.Is(err, discovery.ErrNotRegistered),
		errors.Is(err, catalog.ErrUnknownDC):
		return http.StatusNotFound
	case errors.Is(err, sdk.ErrUnauthenticated):
		return http.StatusUnauthorized
	case errors.Is(err, sdk.ErrPermissionDenied):
		return http.StatusForbidden
	case errors.Is(err, sdk.ErrTooManyRequests):
		return http.StatusTooManyRequests
	case errors.Is(err, sdk.ErrNoSpace):
		return http.StatusInsufficientStorage
	}
	return http.StatusServiceUnavailable
}

// reply writes a JSON answer. What can't be written has no reader.
func reply(w http.ResponseWriter, code int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		code, body = http.StatusInternalServerError, []byte(`{"error":"the answer can't be written as JSON"}`)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(append(body, '\n'))
}
