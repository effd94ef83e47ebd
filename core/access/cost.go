package access

import (
	"net/http"

	"github.com/musterhq/muster/internal/limit/budget"
)

// Cost determines at which point a route's requests wait for a concurrency slot. The slots limit
// how many responses are built at once. The bytes that a request reads and writes always count
// against the memory budget, regardless of the Cost.
type Cost uint8

const (
	// Large is the default Cost. A GET request waits for a concurrency slot before its handler
	// runs. A handler must call budget.Yield before it blocks.
	Large Cost = iota
	// Varied marks a route whose handler starts immediately, without a concurrency slot. Use it if
	// the responses are small or come from in-process calls. Also use it if the handler itself
	// calls budget.Build before it builds a large response.
	Varied
	// Alias marks a route that rewrites the path of each request and passes the request back to the
	// router.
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
