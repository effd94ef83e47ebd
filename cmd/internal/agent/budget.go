package agent

import (
	"context"
	"net/http"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
)

// budgetSize is the memory that all listeners together may hold for large requests and answers.
const budgetSize = 24 << 20

// openBudget creates the memory budget. It returns the options with which a client charges every
// reply that it receives to the budget.
func (a *agent) openBudget() []grpc.DialOption {
	a.budget = budget.New(budgetSize)
	a.budget.LimitOversize()
	a.metrics.MustRegister(a.budget)
	// The ReplyMeter options must come after the relaylimit options. A reply is then charged to the
	// budget before the memory reserved for it is released.
	return append(relaylimit.DialOptions(a.budget), grpcbudget.ReplyMeter{}.DialOptions()...)
}

// withAccount charges a request to the memory budget of the caller in ctx. A caller is identified
// by its address until the cluster has accepted its credentials.
func (a *agent) withAccount(ctx context.Context, q *http.Request) context.Context {
	user := a.callers.VerifiedUser(ctx)
	return relaylimit.ForClient(access.With(ctx, access.Caller{User: user}), a.budget, budget.Account(user, q.RemoteAddr))
}

// An identified is an HTTP handler paired with a function that identifies the caller of each
// request.
type identified struct {
	http.Handler
	identify func(*http.Request) context.Context
}

// A budgeted handler leads to an access.Router, which enforces the memory budget itself.
type budgeted struct{ http.Handler }

// withinBudget wraps h to enforce the memory budget.
func (a *agent) withinBudget(h http.Handler) http.Handler {
	if _, ok := h.(budgeted); ok {
		return h
	}
	gate := a.budget.NewGate()
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		p := budget.Policy{Gate: gate, Eager: q.URL.Path == "/metrics"}
		if h, ok := h.(identified); ok {
			q = q.WithContext(a.withAccount(h.identify(q), q))                      //nolint:contextcheck // it derives from the request's context
			p.Account = budget.Account(access.From(q.Context()).User, q.RemoteAddr) //nolint:contextcheck // it derives from the request's context
		} else {
			// Use the same account as access.Router uses for public routes.
			p.Account = budget.Account("", q.RemoteAddr) + "\x00public"
		}
		if q.ContentLength != 0 {
			// Set a read deadline, because net/http would otherwise wait indefinitely while it
			// discards the unread part of the body.
			defer func() { _ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(budget.StallTime)) }()
		}
		a.budget.Serve(w, q, p, h)
	})
}
