package access

import "net/http"

// serveHeld is like serve, but refuses a request for which the member has no memory.
func (r *Router) serveHeld(w http.ResponseWriter, q *http.Request, row *mount) {
	if r.cfg.Hold == nil || row.Cost == Alias {
		r.serve(w, q, row)
		return
	}
	release, err := r.cfg.Hold(q, row.Path)
	if err == nil {
		defer release()
		r.serve(w, q, row)
		return
	}

	// An idle connection takes memory too.
	w.Header().Set("Connection", "close")
	w.Header().Set("Retry-After", "1")
	if own, ok := row.Handler.(Refuser); ok {
		own.Refuse(w, q, http.StatusTooManyRequests, err)
	} else {
		http.Error(w, err.Error(), http.StatusTooManyRequests)
	}
}
