package v3rpc

import (
	"context"

	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget"
)

// reserveCopies reserves memory for large, newly committed events if the client is an in-process
// handler. Other watchers share the bytes of an event, but an in-process handler decodes its own
// copy. Call releaseCopies to end the reservation.
func (p *watchPacer) reserveCopies(ctx context.Context, r *watch.Response) error {
	if !p.inProcess {
		return nil
	}
	size := eventsSize(r.Events)
	// No reservation is needed for small events. Events from past revisions already have one.
	if size <= budget.Small || p.sender.Reserved() {
		return nil
	}
	err := p.Reserve(ctx, size)
	p.copying = err == nil
	return err
}

// releaseCopies ends the reservation made by reserveCopies. It is called once the handler has
// received the previous response.
func (p *watchPacer) releaseCopies() {
	if p.copying {
		p.copying = false
		p.Release()
	}
}
