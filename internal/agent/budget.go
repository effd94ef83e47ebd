package agent

import (
	"context"
	"net/http"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/budget/grpcbudget"
	"github.com/musterhq/muster/internal/dialopt"
	"github.com/musterhq/muster/internal/relaylimit"
)

// budgetSize is the memory that all listeners together may hold for large requests and answers.
const budgetSize = 24 << 20

// openBudget returns a context for opening clients whose replies count against the budget.
func (a *agent) openBudget(ctx context.Context) context.Context {
	a.budget = budget.New(budgetSize)
	a.budget.LimitOversize()
	a.metrics.MustRegister(a.budget)
	// The meter comes second, so that it charges a reply before its reservation ends.
	return dialopt.With(ctx, append(relaylimit.DialOptions(a.budget), grpcbudget.ReplyMeter{}.DialOptions()...)...)
}

// withAccount charges a request to the memory budget of the caller in ctx. A caller is identified
// by its address until the cluster has accepted its credentials.
func (a *agent) withAccount(ctx context.Context, q *http.Request) context.Context {
	user := a.callers.verifiedUser(ctx)
	return relaylimit.ForClient(access.With(ctx, access.Caller{User: user}), a.budget, budget.Account(user, q.RemoteAddr))
}

// identified is a handler with a function that identifies the caller of each request.
type identified struct {
	http.Handler
	identify func(*http.Request) context.Context
}

// withinBudget wraps h to enforce the memory budget. An access.Router enforces it already.
func (a *agent) withinBudget(h http.Handler) http.Handler {
	if _, ok := h.(*access.Router); ok {
		return h
	}
	gate := a.budget.NewGate()
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		p := budget.Policy{Gate: gate, Eager: q.URL.Path == "/metrics"}
		if h, ok := h.(identified); ok {
			q = q.WithContext(a.withAccount(h.identify(q), q))                      //nolint:contextcheck // it derives from the request's context
			p.Account = budget.Account(access.From(q.Context()).User, q.RemoteAddr) //nolint:contextcheck // it derives from the request's context
		} else {
			// as on a router's public routes
			p.Account = budget.Account("", q.RemoteAddr) + "\x00public"
		}
		if q.ContentLength != 0 {
			// net/http reads the rest of a body that the handler has left, and sets no deadline for
			// that.
			defer func() { _ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(budget.StallTime)) }()
		}
		a.budget.Serve(w, q, p, h)
	})
}
