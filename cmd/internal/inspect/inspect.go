// Package inspect serves /v1/inspect: the read-only HTTP routes behind the web console, "muster ctl
// explain" and "muster ctl top". They are documented in docs/reference/inspect.md.
//
// The package is outside core because it combines the core's state with the key layouts of the
// registry and the recipes, which the core does not know.
//
// # Permissions
//
// The router authorizes a request according to the access level that its route declares. A route
// that shows keys then takes one immutable view, gets the caller's Permit for that view, and reads
// only the keys that the Permit allows. Lists and counts omit all other keys.
//
// # Other members
//
// Journals, load and health are local to each member. The member that serves a request collects
// them over the peer connections (peers.go), and lists the members that did not respond.
package inspect

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/limit/budget"
)

// Path is the prefix of all routes.
const Path = "/v1/inspect/"

const (
	timeout = 10 * time.Second
	// briefWait is how long a request may wait for other members before it releases its concurrency
	// slot.
	briefWait = 50 * time.Millisecond
)

// An API serves the routes on one member.
type API struct {
	member   *server.Insight
	node     server.Node
	dns      func() *dnsserver.Server
	registry Registry
	started  time.Time
	startRev int64 // the store's revision when the API started
	// unconfirmed is set if the latest read barrier failed.
	unconfirmed atomic.Bool
	samples     sampler
	recipes     recipeIndex
	pager       pager
	retries     retryTracker
	hosts       hosts.Index
	unwell      problem.Index
	surveys     surveyor
	sightings   sightings
	incidents   incidentTracker
}

// A Registry is the member's in-memory copy of the service registry.
type Registry interface {
	// Snapshot returns nil until the registry is loaded.
	Snapshot() *catalog.Snapshot
}

// Config holds the other parts of the member that the routes use.
type Config struct {
	DNS      func() *dnsserver.Server // returns nil if the member serves no DNS
	Registry Registry
	Metrics  prometheus.Registerer // may be nil
}

// Serve mounts the routes and samples the member's counters and problems until ctx is done.
func Serve(ctx context.Context, local server.InProcess, cfg Config) error {
	member := local.Insight()
	a := &API{
		member: member, node: member.Node(), dns: cfg.DNS, registry: cfg.Registry,
		startRev: member.Node().View().KV.Rev(), started: time.Now().UTC(),
	}
	const page, moment = " from limit", " rev at"
	for path, r := range map[string]route{
		"whoami":          {a.whoami, ""},
		"may":             {a.may, "user action key prefix"},
		"holders":         {a.holders, "role"},
		"overview":        {a.overview, ""},
		"problems":        {a.problems, "kind" + page},
		"events":          {a.events, "since until kind service host user" + page},
		"samples":         {a.charts, ""},
		"top":             {a.top, "limit depth sort"},
		"revision":        {a.revision, moment},
		"moment":          {a.moment, "cluster history" + moment},
		"keys":            {a.keys, "prefix flat search" + page + moment},
		"deleted":         {a.deleted, "prefix" + page + moment},
		"deletion":        {a.findDeletion, "prefix"},
		"history":         {a.history, "key limit" + moment},
		"config":          {a.showSetting, "key limit"},
		"leases":          {a.leases, "id" + page},
		"locks":           {a.locks, "prefix elections" + page},
		"queues":          {a.listQueues, "prefix" + page},
		"queue":           {a.showQueue, "name"},
		"items":           {a.listItems, "queue state" + page},
		"messages":        {a.listMessages, "topic" + page},
		"topics":          {a.listTopics, "prefix" + page},
		"service":         {a.service, "name" + page},
		"hosts":           {a.listHosts, "search state silent workers" + page},
		"host":            {a.showHost, "name"},
		"dns":             {a.resolve, "service"},
		"explain/key":     {a.explainKey, "name limit" + moment},
		"explain/lock":    {a.explainLock, "name limit" + moment},
		"explain/node":    {a.explainNode, "name limit" + moment},
		"explain/service": {a.explainService, "name limit" + moment},
	} {
		if err := local.Handle("GET "+Path+path, r.declare(path)); err != nil {
			return err
		}
	}
	if err := local.Handle("POST "+Path+"login", a.loginRoute()); err != nil {
		return err
	}
	if cfg.Metrics != nil {
		if err := cfg.Metrics.Register(collector{a}); err != nil {
			return err
		}
		defer cfg.Metrics.Unregister(collector{a})
	}
	member.AnswerWith(a.handlePeerQuery)
	member.ExportNamed(a.namedMetrics)
	local.Serving()

	var recorders sync.WaitGroup
	defer recorders.Wait()
	recorders.Go(func() { a.recordIncidents(ctx) })
	recorders.Go(func() { a.shareEvents(ctx) })
	recorders.Go(func() { a.copyFromPeers(ctx) })
	a.takeSamples(ctx)
	return nil
}

type route struct {
	serve      func(context.Context, *query) (any, error)
	parameters string // space-separated names
}

// declare converts r to an httpx.Route and sets the access rules and limits for the given path.
func (r route) declare(path string) httpx.Route {
	d := httpx.Route{Handler: r, Access: httpx.User, Outage: httpx.LastKnownUsers, Large: true}
	switch path {
	case "whoami":
		d.Access, d.Large = httpx.Delegated, false
	case "overview", "problems":
		// Give these routes their own concurrency slots, so that a request to diagnose the cluster does
		// not wait behind key searches.
		d.OwnTurns = true
	case "top":
		d.Access, d.OwnTurns = httpx.Admin, true
	}
	return d
}

func (r route) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	ctx := context.WithValue(request.Context(), tokenKey{}, httpx.CredentialsOf(request).Token)
	answer, err := r.respond(ctx, request)
	if err == nil {
		send(w, http.StatusOK, answer)
		return
	}
	r.Refuse(w, request, httpstatus.Of(err), err)
}

func (r route) respond(ctx context.Context, request *http.Request) (any, error) {
	q := parseQuery(request.URL.RawQuery, strings.Fields(r.parameters))
	q.clientSkew = clientSkew(request.Header)
	if q.err != nil {
		return nil, q.err
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answer, err := r.serve(limited, q)
	if err == nil {
		err = limited.Err() // a scan that timed out is incomplete, so report the timeout
	}
	if _, small := answer.(identity); err == nil && !small {
		// Reacquire the concurrency slot, which the handler may have released while it waited.
		err = budget.Build(ctx)
	}
	return answer, err
}

// yieldIfSlow releases the request's concurrency slot after briefWait, unless the returned function
// is called first. This keeps a hung member from blocking other requests. The slot is not released
// immediately, because the slots also limit the number of connections to peers.
func yieldIfSlow(ctx context.Context) (stop func() bool) {
	return time.AfterFunc(briefWait, func() { budget.Yield(ctx) }).Stop
}

// Refuse implements access.Refuser.
func (route) Refuse(w http.ResponseWriter, _ *http.Request, status int, err error) {
	body, ok := errors.AsType[*ErrorBody](err)
	switch {
	case ok:
	case status == http.StatusUnauthorized:
		body = Unauthorized(err)
	case status == http.StatusForbidden:
		body = newErrorBody("root", "error", err)
	default:
		body = newErrorBody("unavailable", "error", err)
	}
	send(w, status, body)
}

// Unauthorized returns the body of the response to a request whose authentication failed with err.
func Unauthorized(err error) *ErrorBody {
	if errors.Is(err, authn.ErrCertificate) {
		return newErrorBody("certificate", "error", err)
	}
	return newErrorBody("login", "error", err)
}

func send(w http.ResponseWriter, status int, body any) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	httpx.WriteJSON(w, status, body)
}

// ErrorBody is the body of every response whose status is not 200.
type ErrorBody struct {
	Text string            `json:"error"`
	Kind string            `json:"kind"`
	Args map[string]string `json:"args"`
}

func (r *ErrorBody) Error() string { return r.Text }

func newErrorBody(kind string, args ...any) *ErrorBody {
	p := phrase.New("refused."+kind, args...)
	return &ErrorBody{Text: p.Text, Kind: p.Kind, Args: p.Args}
}

// newError returns an HTTP error whose text is a phrase that the console can translate.
func newError(status int, kind string, args ...any) error {
	return &httpx.Error{Status: status, Err: newErrorBody(kind, args...)}
}
