// Package inspect serves /v1/inspect: the read-only HTTP routes behind the web console, `muster ctl explain` and `muster ctl top`.
// docs/reference/inspect.md is their reference.
//
// It is below cmd because it joins the core's state with the key layouts of the registry and the recipes, which the core does not know.
//
// # Permissions
//
// The door admits a request by its access table. A route that shows keys then takes one immutable view, asks the core for the caller's
// Permit by that view, and reads only what the Permit allows. Lists and counts leave out the rest.
//
// # Other members
//
// Journals, load and health are each member's own. The member that is asked gathers them over the peer connections (peers.go), and
// names the members that did not answer.
package inspect

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/httpx"
	"github.com/musterhq/muster/internal/httpx/httpstatus"
	"github.com/musterhq/muster/internal/inspect/phrase"
)

// Path is where the routes are.
const Path = "/v1/inspect/"

const (
	timeout = 10 * time.Second
	// briefWait is how long a request keeps its turn while it waits for other members.
	briefWait = 50 * time.Millisecond
)

// API is the routes of one member.
type API struct {
	member   *server.Insight
	node     server.Node
	dns      func() *dnsserver.Server
	started  time.Time
	startRev int64 // a revision that existed by then
	samples  sampler
	queues   queueIndex
}

// Serve mounts the routes and takes samples until ctx ends. dns returns the member's DNS server, or nil.
func Serve(ctx context.Context, local server.InProcess, dns func() *dnsserver.Server) error {
	member := local.Insight()
	a := &API{
		member: member, node: member.Node(), dns: dns,
		startRev: member.Node().View().KV.Rev(), started: time.Now().UTC(),
	}
	const page, moment = " from limit", " rev at"
	for path, r := range map[string]route{
		"whoami":          {a.whoami, ""},
		"may":             {a.may, "user action key prefix"},
		"overview":        {a.overview, ""},
		"samples":         {a.charts, ""},
		"top":             {a.top, "limit depth sort"},
		"revision":        {a.revision, moment},
		"keys":            {a.keys, "prefix flat search" + page + moment},
		"deleted":         {a.deleted, "prefix" + page + moment},
		"history":         {a.history, "key limit" + moment},
		"leases":          {a.leases, "id" + page},
		"locks":           {a.locks, "prefix elections" + page},
		"queues":          {a.listQueues, "prefix" + page},
		"service":         {a.service, "name" + page},
		"dns":             {a.resolve, "service"},
		"explain/key":     {a.explainKey, "name limit" + moment},
		"explain/lock":    {a.explainLock, "name limit" + moment},
		"explain/service": {a.explainService, "name limit" + moment},
	} {
		if err := local.Handle("GET "+Path+path, r.declare(path)); err != nil {
			return err
		}
	}
	member.AnswerWith(a.answerPeer)
	local.Serving()
	a.takeSamples(ctx)
	return nil
}

type route struct {
	serve      func(context.Context, *query) (any, error)
	parameters string // their names
}

// declare returns the route with the rules that the router applies to it.
func (r route) declare(path string) httpx.Route {
	d := httpx.Route{Handler: r, Access: httpx.User, Large: true}
	switch path {
	case "whoami":
		d.Access, d.Large = httpx.Delegated, false
	case "overview":
		d.OwnTurns = true // "ctl doctor" must not wait for searches
	case "top":
		d.Access, d.OwnTurns = httpx.Admin, true
	}
	return d
}

func (r route) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	answer, err := r.answer(request.Context(), request.URL.RawQuery)
	if err == nil {
		send(w, http.StatusOK, answer)
		return
	}
	r.Refuse(w, request, httpstatus.Of(err), err)
}

func (r route) answer(ctx context.Context, rawQuery string) (any, error) {
	q := parseQuery(rawQuery, strings.Fields(r.parameters))
	if q.err != nil {
		return nil, q.err
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answer, err := r.serve(limited, q)
	if err == nil {
		err = limited.Err() // a scan may have stopped early
	}
	if _, small := answer.(identity); err == nil && !small {
		err = budget.Build(ctx) // the turn may have ended during a wait
	}
	return answer, err
}

// yieldIfSlow ends the request's turn unless stop is called soon, so that a member that hangs
// does not hold up other requests. The turns also bound the connections to peers.
func yieldIfSlow(ctx context.Context) (stop func() bool) {
	return time.AfterFunc(briefWait, func() { budget.Yield(ctx) }).Stop
}

// Refuse implements access.Refuser.
func (route) Refuse(w http.ResponseWriter, _ *http.Request, status int, err error) {
	kind := "unavailable"
	switch status {
	case http.StatusUnauthorized:
		kind = "login"
	case http.StatusForbidden:
		kind = "root"
	}
	body, ok := errors.AsType[*Refusal](err)
	if !ok {
		body = newRefusal(kind, "error", err)
	}
	send(w, status, body)
}

func send(w http.ResponseWriter, status int, body any) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	httpx.WriteJSON(w, status, body)
}

// Refusal is the body of every answer but 200.
type Refusal struct {
	Text string            `json:"error"`
	Kind string            `json:"kind"`
	Args map[string]string `json:"args"`
}

func (r *Refusal) Error() string { return r.Text }

func newRefusal(kind string, args ...any) *Refusal {
	p := phrase.New("refused."+kind, args...)
	return &Refusal{Text: p.Text, Kind: p.Kind, Args: p.Args}
}

// refuse returns an error whose text is a phrase that the console can translate.
func refuse(status int, kind string, args ...any) error {
	return &httpx.Error{Status: status, Err: newRefusal(kind, args...)}
}
