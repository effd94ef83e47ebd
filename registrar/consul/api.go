package consul

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// Config configures an API. The fields from Catalog to MayWrite are required.
type Config struct {
	// Catalog answers lookups. Its changes must be passed to [API.Changed].
	Catalog *catalog.Catalog
	// Revision returns the store's revision from a linearizable read.
	Revision func(ctx context.Context) (int64, error)
	// Registrar keeps the clients' services registered.
	Registrar *registrar.Registrar
	// Identify returns the request's context with the caller's identity added. token is the Consul
	// token, or empty if the request has none.
	Identify func(q *http.Request, token string) context.Context
	// Client must send each request with the identity that Identify added to its context. MayRead
	// and MayWrite check the permissions of that identity.
	Client   *sdk.Client
	MayRead  func(ctx context.Context, prefix string) error
	MayWrite func(ctx context.Context, key string) error
	// Admit, if set, is called for each request after Identify. It returns an error to refuse the
	// request, and reports whether the caller is on another host or in a container. The checks of
	// such a caller may not reach this host's loopback addresses.
	Admit func(q *http.Request) (remote bool, err error)
	// Reload, if set, serves /v1/agent/reload. It must check the permissions of the caller in ctx.
	Reload func(ctx context.Context) error
	// NodeName is the registrar's node name as it was given, if that differs from the stored one.
	NodeName string
	// File, if set, keeps the clients' registrations across restarts.
	File string
	// Hosts lists the accepted Host header names, in addition to localhost and IP addresses.
	Hosts []string
	// MaxStale is how long lookups continue while the cluster is unreachable. Zero means 24 hours.
	MaxStale time.Duration
	Logger   *slog.Logger
	// MaintenanceClient, if set, returns the client that stores the node's maintenance for the caller in
	// ctx, once MayWrite has allowed that. The default is Client.
	MaintenanceClient func(ctx context.Context) *sdk.Client
}

// placeFile puts a state file beside File, if that is set.
func (cfg Config) placeFile(f *statefile.File, name, loss string) {
	if cfg.File != "" {
		f.Path, f.Loss, f.Log = filepath.Join(filepath.Dir(cfg.File), name), loss, cfg.Logger
	}
}

// API is an http.Handler for Consul's HTTP API. It must not be mounted on an http.ServeMux, which
// redirects keys that contain "//".
type API struct {
	cfg       Config
	routes    []route
	indexes   indexes
	bodies    bodyCache
	retention retention
	// keyNumbers converts the revisions of keys to Consul indexes. It is separate from
	// indexes.numbers, because Config.Client and Config.Catalog notice a restored cluster at
	// different times.
	keyNumbers   numbering
	rangeIndexes rangeIndexes
	flatFolders  flatFolders
	freeSlots    atomic.Int64 // maxRequests minus the requests in flight
	users        userRequests

	registrations registrations
	nodeChecks    nodeChecks
	paused        pausedServices
	authors       authors
	catalogWrites nodeLocks
	stop          context.CancelFunc
	wg            sync.WaitGroup
}

// maxRequests limits the requests in flight. It is high because a Prometheus server keeps one
// request open for each service.
const maxRequests = 16384

// Open returns an API and passes the saved registrations to the registrar. It does not wait for the
// cluster. ctx applies only to the call.
func Open(ctx context.Context, cfg Config) (*API, error) {
	if cfg.Catalog == nil || cfg.Revision == nil || cfg.Registrar == nil || cfg.Identify == nil || cfg.Client == nil || cfg.MayRead == nil || cfg.MayWrite == nil {
		return nil, errors.New("consul: Config.Catalog, Revision, Registrar, Identify, Client, MayRead and MayWrite are required")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.MaxStale = cmp.Or(cfg.MaxStale, 24*time.Hour)
	a := &API{cfg: cfg, registrations: registrations{registrar: cfg.Registrar, logger: cfg.Logger}}
	a.routes = routes() //nolint:contextcheck // each request has its own context
	cfg.Logger.Debug("mounted Consul routes", "patterns", patterns(a.routes))
	a.freeSlots.Store(maxRequests)
	a.authors.load(cfg)
	if err := a.paused.load(cfg); err != nil {
		return nil, err
	}
	if err := a.nodeChecks.load(cfg); err != nil {
		return nil, err
	}
	if err := a.registrations.load(cfg.File); err != nil {
		return nil, err
	}
	ctx, a.stop = context.WithCancel(context.WithoutCancel(ctx))
	a.wg.Go(func() { a.registrations.reap(ctx) })
	a.wg.Go(func() { a.paused.reap(ctx) })
	a.wg.Go(func() { a.nodeChecks.retry(ctx) })
	a.wg.Go(func() { a.watchStaleness(ctx) })
	return a, nil
}

// Close stops the API's goroutines. The services stay registered.
func (a *API) Close() {
	a.stop()
	a.wg.Wait()
}

// Changed wakes the affected blocking queries. Call it from catalog.Config.OnChange.
func (a *API) Changed(ch catalog.Change) {
	// On the first snapshot, record its revision. If the snapshot was loaded from disk, no index
	// that an earlier agent process returned is higher than that revision.
	if ch.Old == nil {
		a.keyNumbers.observe(ch.New.History(), ch.New.Rev())
	}
	a.indexes.advance(ch)
}

// A request is an HTTP request whose context identifies the caller.
type request struct {
	*http.Request
	w     http.ResponseWriter
	query url.Values
	name  string // the rest of the path: a service, a node, an id or a key
	// remote is set if the caller is on another host or in a container; see Config.Admit.
	remote bool
	// copying is set if the request comes from API.Copy instead of a client.
	copying bool
	// onlyPassing is set for a lookup of a service's health with the parameter "passing".
	onlyPassing bool
	// pins holds the function that releases each pinned topic. It is nil unless the request blocks.
	pins map[catalog.Topic]func()
}

func (a *API) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if err := a.serve(w, q); err != nil { //nolint:contextcheck // Identify derives it from the request's context
		code, text := describe(err)
		a.cfg.Logger.Debug("request on the Consul port failed", "method", q.Method, "path", q.URL.Path, "status", code, "error", err)
		http.Error(w, text, code)
	}
}

func (a *API) serve(w http.ResponseWriter, q *http.Request) error {
	if err := a.rejectWebPages(q); err != nil {
		return err
	}
	query, err := url.ParseQuery(strings.ReplaceAll(q.URL.RawQuery, ";", "%3B"))
	if err != nil {
		return badRequest("invalid query string: %v", err)
	}
	if query.Get("dc") == "" && query.Has("datacenter") {
		query.Set("dc", query.Get("datacenter"))
	}
	r := &request{Request: q, w: w, query: query}
	serve, err := a.route(r)
	if err != nil {
		return err
	}
	r.Request = q.WithContext(a.cfg.Identify(q, cmp.Or(query.Get("token"), q.Header.Get("X-Consul-Token"))))
	leave, ok := a.acquireSlot(r.Context())
	defer leave()
	if !ok {
		w.Header().Set("Retry-After", "1")
		return statusError(http.StatusTooManyRequests, "this agent has reached its limit of %d concurrent requests: try again, or watch fewer services", maxRequests)
	}
	if a.cfg.Admit != nil {
		if r.remote, err = a.cfg.Admit(r.Request); err != nil {
			return err
		}
	}
	return serve(a, r)
}

// rejectWebPages rejects requests that a browser sends on behalf of a web page. It also rejects
// requests for unknown host names, which could be DNS rebinding attacks. With TLS, the client has
// already checked the name against the certificate.
func (a *API) rejectWebPages(q *http.Request) error {
	if httpx.NoPages.Check(q) != nil {
		return errWebPage
	}
	host, trusted := httpx.TrustedHost(q, a.cfg.Hosts)
	if trusted || q.TLS != nil {
		return nil
	}
	return statusError(http.StatusMisdirectedRequest, "host name %q is not allowed: use the agent's IP address, or add the name to --host-whitelist", host)
}

var errWebPage = statusError(http.StatusForbidden, "requests from web pages are not allowed on the Consul port")

func statusError(code int, format string, args ...any) error {
	return httpx.Errorf(code, format, args...)
}

func badRequest(format string, args ...any) error {
	return statusError(http.StatusBadRequest, format, args...)
}

var statuses = []httpstatus.Rule{
	{Err: registry.ErrInvalid, Status: http.StatusBadRequest},
	{Err: registrar.ErrConfig, Status: http.StatusBadRequest},
}

// describe returns the HTTP status and text for err in Consul's form. Clients look for the words
// "ACL not found" and "Permission denied", and expect 500 if the cluster fails.
func describe(err error) (int, string) {
	if e, ok := errors.AsType[*httpx.Error](err); ok {
		return e.Status, e.Error()
	}
	switch code := httpstatus.Of(err, statuses...); {
	case relayed.Admission(err) != "":
		return http.StatusForbidden, "ACL not found: " + relayed.Admission(err)
	case code == http.StatusUnauthorized:
		return http.StatusForbidden, "ACL not found: send NAME:PASSWORD of a Muster user as the token, or start the agent with --default-user; " +
			"a host's local roles (muster ctl host-group) apply only to local requests without a token or a proxy"
	case code == http.StatusForbidden:
		// Consul's clients match the prefix "Permission denied".
		if reason, ok := errors.AsType[keyspace.Refusal](err); ok {
			return code, "Permission denied: " + string(reason)
		}
		if reason, ok := strings.CutPrefix(httpstatus.ReasonedDenial(err), "permission denied: "); ok {
			return code, "Permission denied: " + reason
		}
		return code, "Permission denied: the user's roles do not grant access to these keys; " +
			"services are stored under " + registry.Prefix
	case code == http.StatusBadRequest, code == http.StatusRequestEntityTooLarge, code == http.StatusTooManyRequests, errors.Is(err, sdk.ErrQuotaExceeded):
		return code, err.Error()
	}
	return http.StatusInternalServerError, err.Error()
}

// flag returns a boolean query parameter. A parameter without a value is true.
func (r *request) flag(name string) (bool, error) {
	if r.query.Get(name) == "" {
		return r.query.Has(name), nil
	}
	on, err := parse.Bool(r.query.Get(name))
	if err != nil {
		return false, badRequest("%s: %v", name, err)
	}
	return on, nil
}

func (r *request) namespace() string {
	return strings.ToLower(cmp.Or(r.query.Get("ns"), r.Header.Get("X-Consul-Namespace"), registry.DefaultNamespace))
}

const (
	maxBody         = 512 << 10 // Consul's limit for a value
	transferTimeout = 30 * time.Second
	prettyIndent    = "    "
)

func (r *request) body() ([]byte, error) {
	control := http.NewResponseController(r.w)
	_ = control.SetReadDeadline(time.Now().Add(transferTimeout))
	data, err := httpx.ReadBody(http.MaxBytesReader(r.w, r.Body, maxBody))
	if err != nil {
		return nil, err
	}
	_ = control.SetReadDeadline(time.Time{})
	return data, nil
}

func (r *request) encode(v any) ([]byte, error) {
	if !r.query.Has("pretty") {
		return marshal(v)
	}
	data, err := json.MarshalIndent(v, "", prettyIndent)
	return append(data, '\n'), err
}

func (r *request) reply(v any) error {
	data, err := r.encode(v)
	if err == nil {
		r.send("application/json", data)
	}
	return err
}

func (r *request) send(contentType string, data []byte) {
	r.w.Header().Set("Content-Type", contentType)
	r.w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	_ = http.NewResponseController(r.w).SetWriteDeadline(time.Now().Add(transferTimeout))
	_, _ = r.w.Write(data) // fails only if the client has disconnected
}
