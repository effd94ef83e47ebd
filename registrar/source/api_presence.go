package source

import (
	"net/http"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
)

// exitTime is how long the kernel may take to close the other sockets of a process that has died.
const exitTime = 100 * time.Millisecond

// hold serves a request that a program keeps open while it runs. Its end only makes the service's
// checks probe sooner than the agent would notice a closed port, so it needs no goodbye.
func (a *API) hold(w http.ResponseWriter, q *http.Request) {
	id := q.PathValue("id")
	a.mu.Lock()
	e, ok := a.mu.entries[id]
	a.mu.Unlock()

	var err error
	if ok {
		err = a.permit(q, e.ref)
	} else {
		err = a.notFound(q, "this API has no service %.80q: register again", id)
	}
	if err != nil {
		httpx.WriteJSON(w, httpstatus.Of(err, statuses...), httpx.ErrorBody{Error: err.Error()})
		return
	}

	if events := (httpx.EventStream{W: w}); events.Idle() == nil {
		<-q.Context().Done()
		time.AfterFunc(exitTime, func() { a.cfg.Registrar.Doubt(e.ref) })
	}
}
