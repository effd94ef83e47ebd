package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/fairshare"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

const (
	// callTimeout bounds the requests and steps that wait for the store only.
	callTimeout = 10 * time.Second
	// closeTimeout bounds how long Close waits for clients that neither send nor read.
	closeTimeout = 2 * time.Second
)

// Config is what an API needs.
type Config struct {
	// Client makes the calls to the store, each with its request's context. It is required.
	Client *sdk.Client
	// Lasting, if set, replaces a request's context by one whose credentials stay usable for as long as the request lasts.
	Lasting func(context.Context) context.Context
}

// API serves the recipes. See the package comment.
type API struct {
	cfg     Config
	topics  *lru.Cache[topicKey, *topic.Topic] // publishers of one topic take turns instead of competing
	joins   *fairshare.Gate                    // by queue; see join
	waiters *budget.Turns                      // see awaitTurn

	server   context.Context
	life     context.Context
	stop     context.CancelFunc
	entering sync.Mutex // orders requests.Add before requests.Wait
	requests sync.WaitGroup
}

// New makes an API. The end of ctx means that the server stops, as Close does.
func New(ctx context.Context, cfg Config) *API {
	a := &API{cfg: cfg, server: ctx, joins: fairshare.NewGate(joinsAtOnce), waiters: budget.NewTurns(waitersAtOnce)}
	a.topics, _ = lru.New[topicKey, *topic.Topic](256) // fails only for a size below 1
	a.life, a.stop = context.WithCancel(ctx)
	return a
}

// Close ends all requests. Call it before the HTTP server closes its connections: their holds then stay until their leases run out, and
// are not passed on while the holders may still be working.
func (a *API) Close() {
	a.entering.Lock()
	a.stop()
	a.entering.Unlock()
	done := make(chan struct{})
	go func() {
		a.requests.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
}

// Mount hands the API's paths to handle, as patterns of http.ServeMux.
func (a *API) Mount(handle func(pattern string, h http.Handler) error) (err error) {
	mux, methods := http.NewServeMux(), map[string][]string{}
	var trees []string
	for _, r := range routes() {
		mux.HandleFunc(r.method+" "+r.path, func(w http.ResponseWriter, q *http.Request) { a.serve(&r, w, q) })
		tree, _, _ := strings.Cut(r.path, "{")
		methods[r.path], trees = append(methods[r.path], r.method), append(trees, tree)
	}
	for path, allowed := range methods {
		mux.HandleFunc(path, func(w http.ResponseWriter, q *http.Request) {
			w.Header().Set("Allow", strings.Join(allowed, ", "))
			fail(w, q, refuse(http.StatusMethodNotAllowed, "%s doesn't take %s: use %s", q.URL.Path, q.Method, strings.Join(allowed, " or ")))
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, q *http.Request) {
		fail(w, q, refuse(http.StatusNotFound, "there is no %s: write a slash in a name as %%2F; GET /v1/openapi.json lists all routes", q.URL.Path))
	})
	slices.Sort(trees)
	for _, tree := range slices.Compact(trees) {
		err = errors.Join(err, handle(tree, mounted{mux}))
	}
	return err
}

type mounted struct{ http.Handler }

// Refuse answers a request that the server's router has turned away.
func (mounted) Refuse(w http.ResponseWriter, q *http.Request, code int, err error) {
	fail(w, q, refusal{code, err.Error()})
}

// stopping looks at the server's context too: its end may reach a request's context before it reaches life.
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
	c := &call{API: a, w: w, q: q, begun: time.Now()}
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
	case c.streaming:
		_ = c.event("ended", "", failure{explain(err).text}) // the client may have gone
	default:
		fail(w, q, err)
	}
}

// refusal is an error with its HTTP status.
type refusal struct {
	code int
	text string
}

func (r refusal) Error() string { return r.text }

func refuse(code int, format string, args ...any) error {
	return refusal{code, fmt.Sprintf(format, args...)}
}

var (
	errStopping = refusal{http.StatusServiceUnavailable, "this server is stopping: use another one, or try again"}
	errNotHeld  = refusal{http.StatusNotFound, "not held with this lease: it has expired or was given back, so stop the work that it protected"}
	errBusy     = refusal{http.StatusConflict, "held by another client: try again, or wait longer with ?wait=30s"}
)

// failure is the body of every refusal.
type failure struct {
	Error string `json:"error" doc:"What is wrong, and what to do."`
}

// explain is the one table from errors to HTTP statuses.
func explain(err error) (r refusal) {
	switch {
	case errors.Is(err, errBusy):
		return refusal{errBusy.code, err.Error()}
	case errors.As(err, &r):
		return r
	case errors.Is(err, sdk.ErrUnauthenticated), errors.Is(err, rpctypes.ErrGRPCAuthOldRevision):
		return refusal{http.StatusUnauthorized, "not authenticated: send a user's name and password, or a valid token"}
	case errors.Is(err, sdk.ErrPermissionDenied):
		return refusal{http.StatusForbidden, "permission denied: have it granted by muster ctl role grant-permission ROLE readwrite NAME --prefix"}
	case errors.Is(err, sdk.ErrLeaseNotFound), errors.Is(err, queue.ErrNotHeld), errors.Is(err, semaphore.ErrNotHeld), errors.Is(err, waitqueue.ErrGone):
		return errNotHeld
	case errors.Is(err, waitqueue.ErrUnrelated):
		r.code = http.StatusConflict
	case errors.Is(err, semaphore.ErrLimit):
		r.code = http.StatusBadRequest
	case errors.Is(err, queue.ErrFull), errors.Is(err, sdk.ErrTooManyRequests):
		r.code = http.StatusTooManyRequests
	case errors.Is(err, sdk.ErrNoSpace):
		r.code = http.StatusInsufficientStorage
	case errors.Is(err, rpctypes.ErrGRPCRequestTooLarge), status.Code(err) == codes.ResourceExhausted:
		r.code = http.StatusRequestEntityTooLarge
	case errors.Is(err, sdk.ErrUnknownOutcome):
		r.code = http.StatusGatewayTimeout
	default:
		r.code = http.StatusServiceUnavailable
	}
	return refusal{r.code, err.Error()}
}

func fail(w http.ResponseWriter, q *http.Request, err error) {
	r := explain(err)
	if c := (&call{w: w}); r.code == http.StatusServiceUnavailable && q.Method == http.MethodGet && wantsEvents(q) {
		// A browser's EventSource reconnects after a stream, but gives up at any other answer.
		_ = c.event("ended", "", failure{r.text})
		return
	}
	reply(w, r.code, failure{r.text})
}

func reply(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client has gone
}
