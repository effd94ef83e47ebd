package access

import (
	"net/http"

	"github.com/musterhq/muster/internal/budget"
)

// Cost determines when a route's requests wait for a concurrency slot. The slots limit how many
// responses are built at once. Whatever the Cost, the bytes that a request reads and writes count
// against the memory budget.
type Cost uint8

const (
	// Large is the default: a GET waits for a concurrency slot before its handler runs. A handler
	// that blocks must call budget.Yield first.
	Large Cost = iota
	// Varied routes start their handlers immediately. Use Varied if the responses are small or come
	// from in-process calls. Also use it if the handler itself calls budget.Build before it builds
	// a large response.
	Varied
	// Alias routes pass each request to the router again under another path.
	Alias
)

// serve runs the route's handler, and charges the memory that the request uses to the caller's
// account in the budget.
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
		// Public routes use a separate account, so that monitoring keeps working when stalled
		// clients on the same host have used up the host's share of the budget.
		p.Account += "\x00public"
	}
	if own, ok := h.(Refuser); ok {
		p.Refuser = own
	}
	r.cfg.Budget.Serve(w, q, p, h)
}
