package v3rpc

import (
	"context"

	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/budget"
)

// reserveCopies waits for room for large live events if the client is a handler in this process.
// Watchers share the bytes of an event, but each such handler decodes a copy of its own. The
// reservation ends with releaseCopies.
func (p *watchPacer) reserveCopies(ctx context.Context, r *watch.Response) error {
	if !p.inProcess {
		return nil
	}
	size := 0
	for _, e := range r.Events {
		size += len(e.Wire)
	}
	if size <= budget.Small || p.sender.Reserved() { // history has a reservation already
		return nil
	}
	err := p.Reserve(ctx, size)
	p.copying = err == nil
	return err
}

// releaseCopies is called once the handler has received the last response.
func (p *watchPacer) releaseCopies() {
	if p.copying {
		p.copying = false
		p.Release()
	}
}
