package access

import (
	"net/http"

	"github.com/musterhq/muster/internal/budget"
)

// Cost determines when a route's requests wait for a turn to build their responses. The bytes that
// they read and write always count against the budget.
type Cost uint8

const (
	// Large is the default: a GET waits for a turn before its handler runs. A handler that blocks
	// must call budget.Yield first.
	Large Cost = iota
	// Varied routes start immediately. Their responses are small or come from in-process calls, or
	// the handler calls budget.Build before it builds a large one.
	Varied
	// Alias routes pass each request to the router again under another path.
	Alias
)

// serve runs a handler within the budget, on the caller's account.
func (r *Router) serve(w http.ResponseWriter, q *http.Request, row *mount) {
	h := row.Handler
	if r.cfg.Budget == nil || row.Cost == Alias {
		h.ServeHTTP(w, q)
		return
	}
	p := budget.Policy{
		Account: budget.Account(From(q.Context()).User, q.RemoteAddr),
		Gate:    row.gate,
		Eager:   row.Cost == Large && (q.Method == http.MethodGet || q.Method == http.MethodHead),
		Stream:  row.Body == Stream,
	}
	if row.Access == Public {
		p.Account += "\x00public" // keeps monitoring working while other clients on its host stall
	}
	if own, ok := h.(Refuser); ok {
		p.Refuser = own
	}
	r.cfg.Budget.Serve(w, q, p, h)
}
