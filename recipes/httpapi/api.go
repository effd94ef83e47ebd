package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/httpx"
	holding "github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

const (
	// callTimeout bounds operations that wait only for the store, not for other clients.
	callTimeout = 10 * time.Second
	// closeTimeout bounds how long Close waits for clients that neither send nor read.
	closeTimeout = 2 * time.Second
)

// Config configures an [API].
type Config struct {
	// Client makes the calls to the store, each with its request's context. It is required.
	Client *sdk.Client
	// Lasting, if set, is applied to each request's context. It returns a context whose credentials
	// stay usable for as long as the request lasts.
	Lasting func(context.Context) context.Context
	// WaitingTime, if set, returns the longest time in seconds for which an item of a queue has been
	// ready, for the queue's statistics. It acts for the caller in ctx. Only members know that time,
	// because items do not store it.
	WaitingTime func(ctx context.Context, queue string) (float64, error)
}

// API serves the recipes. See the package comment.
type API struct {
	cfg Config
	// topics caches Topic values. Requests that publish to the same topic then share one value and
	// do not compete in the store. It combines only those of one caller; see clientinfo.WithCaller.
	topics    *lru.Cache[topicKey, *topic.Topic]
	producers *producers
	// dueSearches lets the claims of a queue, by its name, share their searches for due items.
	dueSearches *lru.Cache[string, *holding.DueSearch]
	joins       *fairshare.Gate // limits how many consumers join a queue at once; see call.join
	// Limits how many requests wait in the store at once; see call.awaitTurn.
	waiters *fairshare.Gate

	server   context.Context
	life     context.Context
	stop     context.CancelFunc
	entering sync.Mutex // ensures that no requests.Add runs after requests.Wait has begun
	requests sync.WaitGroup
}

// New returns an API. When ctx ends, the API stops as if Close had been called.
func New(ctx context.Context, cfg Config) *API {
	a := &API{cfg: cfg, server: ctx, joins: fairshare.NewGate(joinsAtOnce), waiters: fairshare.NewUserGate(waitersAtOnce)}
	a.topics, _ = lru.New[topicKey, *topic.Topic](256) // fails only for a size below 1
	a.dueSearches, _ = lru.New[string, *holding.DueSearch](256)
	a.producers = newProducers(cfg.Client)
	a.life, a.stop = context.WithCancel(ctx)
	return a
}

// Close ends all requests and waits up to 2 s for them. Call it before the HTTP server closes its
// connections, so that the locks and other resources of those connections stay held until their
// leases expire. Otherwise they would pass to other clients while the holders may still be working.
func (a *API) Close() {
	a.entering.Lock()
	a.stop()
	a.entering.Unlock()
	chanutil.WaitAtMost(closeTimeout, a.requests.Wait)
	a.producers.clear()
}

// Mount passes the API's paths to handle, as patterns of [http.ServeMux].
func (a *API) Mount(handle func(pattern string, h http.Handler) error) (err error) {
	mux := http.NewServeMux()
	var trees []string
	for _, r := range routes() {
		mux.HandleFunc(r.method+" "+r.path, func(w http.ResponseWriter, q *http.Request) { a.serve(&r, w, q) })
		tree, _, _ := strings.Cut(r.path, "{")
		trees = append(trees, tree)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, q *http.Request) {
		notFound := httpx.Errorf(http.StatusNotFound, "no route matches %s: encode any slash in a name as %%2F; GET /v1/openapi.json lists all routes", q.URL.Path)
		fail(w, q, cmp.Or(httpx.CheckMethod(w, q, mux), notFound))
	})
	slices.Sort(trees)
	for _, tree := range slices.Compact(trees) {
		// Leave Route.Writes unset, so that these routes stay available while the member rejects
		// writes. Releasing a lock must succeed even then.
		route := httpx.Route{Handler: mounted{mux}, Access: httpx.Delegated, Body: httpx.SmallBody}
		if tree == "/v1/queues/" || tree == "/v1/topics/" {
			route.Body = httpx.MessageBody
		}
		err = errors.Join(err, handle(tree, route))
	}
	return err
}

type mounted struct{ http.Handler }

// Refuse writes the error response when the server's router rejects a request for this API.
func (mounted) Refuse(w http.ResponseWriter, q *http.Request, code int, err error) {
	fail(w, q, &httpx.Error{Status: code, Err: err})
}

// stopping reports whether the API is shutting down. It also checks the server's context, whose
// cancellation may reach a request before it reaches a.life.
func (a *API) stopping() bool { return a.server.Err() != nil || a.life.Err() != nil }

func (a *API) enter() bool {
	a.entering.Lock()
	defer a.entering.Unlock()
	if a.stopping() {
		return false
	}
	a.requests.Add(1)
	return true
}

func (a *API) serve(r *route, w http.ResponseWriter, q *http.Request) {
	if !a.enter() {
		fail(w, q, errStopping)
		return
	}
	defer a.requests.Done()
	ctx := q.Context()
	if a.cfg.Lasting != nil {
		ctx = a.cfg.Lasting(ctx)
	}
	c := &call{API: a, w: w, q: q, events: httpx.EventStream{W: w}, begun: time.Now()}
	if err := c.parse(r); err != nil {
		fail(w, q, err)
		return
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if r.events == "" {
		defer time.AfterFunc(callTimeout, func() { cancel(context.DeadlineExceeded) }).Stop()
	} else {
		defer context.AfterFunc(a.life, func() { cancel(errStopping) })()
	}
	err := r.serve(c, ctx)
	if err != nil && r.events != "" && a.stopping() {
		err = errStopping
	}
	switch {
	case err == nil:
	case c.events.Started():
		err = explain(err)
		last := ending{Error: err.Error()}
		if c.wantsHeartbeats() || c.endsWithStatus {
			last.Status = httpstatus.Of(err)
		}
		_ = c.events.Event("ended", "", last) // the client may have gone
	default:
		fail(w, q, err)
	}
}

var (
	errStopping = httpx.Errorf(http.StatusServiceUnavailable, "this server is stopping: use another server, or try again")
	errNotHeld  = httpx.Errorf(http.StatusNotFound, "the resource is not held with this lease: the lease has expired or the resource was released; stop any work that depends on the resource")
	errBusy     = httpx.Errorf(http.StatusConflict, "the resource is held by another client: try again, or wait longer with ?wait=30s")
	errNoItem   = httpx.Errorf(http.StatusNoContent, "no item became available: try again, or wait longer with ?wait=30s")
)

// failure is the body of an error response.
type failure struct {
	Error string `json:"error" doc:"A description of the error and how to fix it."`
}

// ending is the data of the event "ended".
type ending struct {
	Error string `json:"error"`
	// Status replaces the response's status, which a subscription or a stream with heartbeats has
	// sent too early.
	Status int `json:"status,omitempty"`
}

var statuses = []httpstatus.Rule{
	{Err: queue.ErrNotHeld, Status: http.StatusNotFound},
	{Err: semaphore.ErrNotHeld, Status: http.StatusNotFound},
	{Err: waitqueue.ErrGone, Status: http.StatusNotFound},
	{Err: waitqueue.ErrUnrelated, Status: http.StatusConflict},
	{Err: topic.ErrAhead, Status: http.StatusConflict},
	{Err: topic.ErrPosition, Status: http.StatusConflict},
	{Err: semaphore.ErrLimit, Status: http.StatusBadRequest},
	{Err: queue.ErrFull, Status: http.StatusTooManyRequests},
}

// explain returns err with the status and the text that the client receives.
func explain(err error) error {
	if e, ok := errors.AsType[*httpx.Error](err); ok {
		if errors.Is(err, errBusy) {
			return err // keep the outer error, which may name the key that blocks the caller
		}
		return e
	}
	switch code := httpstatus.Of(err, statuses...); code {
	case http.StatusUnauthorized:
		return httpx.Errorf(code, "not authenticated: %s",
			cmp.Or(relayed.Admission(err), "send a user's name and password, or a valid token"))
	case http.StatusForbidden:
		return httpx.Errorf(code, "%s", cmp.Or(httpstatus.ReasonedDenial(err),
			"permission denied: grant it with muster ctl role grant-permission ROLE readwrite NAME --prefix"))
	case http.StatusNotFound:
		return errNotHeld
	default:
		return &httpx.Error{Status: code, Err: err}
	}
}

func fail(w http.ResponseWriter, q *http.Request, err error) {
	err = explain(err)
	code := httpstatus.Of(err)
	if httpx.IsTransient(code) && q.Method == http.MethodGet && httpx.WantsEvents(q) {
		// Report a transient error as an event. A browser's EventSource reconnects after a stream
		// ends, but gives up after any other response.
		_ = (&httpx.EventStream{W: w}).Event("ended", "", failure{err.Error()})
		return
	}
	reply(w, code, failure{err.Error()})
}

func reply(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Cache-Control", "no-store")
	httpx.WriteJSON(w, code, body)
}
