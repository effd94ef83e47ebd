// Package folderapi serves the routes behind the console's undo, export and import of a folder. They
// are documented in docs/reference/inspect.md.
//
// The routes run package keysync over an in-process connection, so every read and write is
// authorized as the caller's own. They keep no state: a request to apply names the revision of its
// preview, and the same plan is made again at that revision.
//
// The work happens inside the member, so it is limited in ways that "muster ctl" is not. Each
// account runs one request at a time, and its memory counts against the member's budget.
package folderapi

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

const (
	// timeout limits the work of one request, excluding the transfer of its body and response.
	timeout = time.Minute
	// turnWait is how long a request waits for an earlier one of its account. It is shorter than
	// budget.MaxWait, because a waiting upload may hold memory that the earlier request needs.
	turnWait = budget.MaxWait / 2
)

type api struct {
	local   server.InProcess
	member  *server.Insight
	cluster keysync.Cluster
	turns   *fairshare.Gate
}

// Serve mounts the routes and serves them until ctx is done. If disabled is not nil, the routes
// fail with that error.
func Serve(ctx context.Context, local server.InProcess, disabled error) error {
	conn, err := local.Conn(access.Part{Name: "console"})
	if err != nil {
		return err
	}
	a := &api{
		local: local, member: local.Insight(), turns: fairshare.NewUserGate(1),
		// A call may wait for the budget before it starts.
		cluster: keysync.Cluster{Conn: conn, Timeout: budget.MaxWait + 5*time.Second, Patience: 10 * time.Second},
	}
	// A preview is a write, because it tests the cluster's limits with transactions.
	undo, upload := httpx.Route{Writes: true}, httpx.Route{Writes: true, Body: maxFileBytes}
	for pattern, r := range map[string]route{
		"POST /v1/console/undo/preview":   {declared: undo, required: "prefix to", optional: "until", work: a.previewUndo},
		"POST /v1/console/undo":           {declared: undo, required: "prefix to rev", optional: "until", work: a.applyUndo},
		"POST /v1/console/import/preview": {declared: upload, required: "prefix", optional: "prune move", work: a.previewImport},
		"POST /v1/console/import":         {declared: upload, required: "prefix rev", optional: "prune move", work: a.applyImport},
		"GET /v1/console/export":          {declared: httpx.Route{Outage: httpx.ReadOnlyTokens}, required: "prefix", optional: "rev", work: a.export},
	} {
		r.api, r.disabled = a, disabled
		declared := r.declared
		declared.Handler, declared.Access = r, httpx.User
		if err := local.Handle(pattern, declared); err != nil {
			return errors.Join(err, conn.Close())
		}
	}
	local.Serving()
	<-ctx.Done()
	return conn.Close()
}

type route struct {
	declared           httpx.Route
	required, optional string // space-separated names of parameters
	work               func(context.Context, *request) (any, error)
	api                *api
	disabled           error
}

func (r route) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	answer, err := r.respond(q)
	if err != nil {
		r.Refuse(w, q, httpstatus.Of(err), err)
	} else if file, ok := answer.(*exportFile); ok {
		file.send(w)
	} else {
		httpx.WriteJSON(w, http.StatusOK, answer)
	}
}

// respond does a request's work. The account's turn covers neither the upload nor the response, so
// that a stalled client does not hold it.
func (r route) respond(q *http.Request) (any, error) {
	if r.disabled != nil {
		return nil, r.disabled
	}
	req, err := parseRequest(q.URL.RawQuery, r.required, r.optional)
	if err != nil {
		return nil, err
	}
	ctx := q.Context()
	if err := r.api.checkReadable(ctx, req.prefix); err != nil {
		return nil, err
	}
	if r.declared.Body != 0 {
		if req.file, err = readFile(q); err != nil {
			return nil, err
		}
	}
	leave, err := r.api.awaitTurn(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	defer req.releaseMemory()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answer, err := r.work(r.api.local.Lasting(ctx), req)
	return answer, explain(err)
}

func (a *api) awaitTurn(ctx context.Context) (leave func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, turnWait)
	defer cancel()
	if leave, err = a.turns.Enter(ctx, budget.AccountOf(ctx)); err != nil {
		return nil, newError(http.StatusTooManyRequests, "folder.busy")
	}
	return leave, nil
}

// Refuse implements access.Refuser.
func (route) Refuse(w http.ResponseWriter, _ *http.Request, status int, err error) {
	if status == http.StatusTooManyRequests {
		w.Header().Set("Retry-After", "1")
	}
	httpx.WriteJSON(w, status, errorBody(status, err))
}
