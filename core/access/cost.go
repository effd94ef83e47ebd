package access

import (
	"net/http"

	"github.com/musterhq/muster/internal/budget"
)

// Cost determines when a route's requests wait for a concurrency slot to build their responses. The
// bytes that they read and write always count against the memory budget.
type Cost uint8

const (
	// Large is the default: a GET waits for a concurrency slot before its handler runs. A handler
	// that blocks must call budget.Yield first.
	Large Cost = iota
	// Varied routes start their handlers immediately. Use it if responses are small or come from
	// in-process calls, or if the handler calls budget.Build before it builds a large response.
	Varied
	// Alias routes pass each request to the router again under another path.
	Alias
)

// serve runs a handler within the memory budget, and charges the caller's account.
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
		// A separate account keeps monitoring working while other clients on the same host stall.
		p.Account += "\x00public"
	}
	if own, ok := h.(Refuser); ok {
		p.Refuser = own
	}
	r.cfg.Budget.Serve(w, q, p, h)
}
