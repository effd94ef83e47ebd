package blob

import (
	"context"
	"net/http"
)

// A page of a listing may be empty and still have a successor, as when the server skips the delete
// markers of a versioned bucket. The client yields only objects, so the transport reports the pages.

type pageTraceKey struct{}

// A pageTrace observes the requests of one listing, which are sent one after the other.
type pageTrace struct {
	seen     map[string]bool // the continuation tokens so far
	advanced func()
}

// tracePages returns a context for a listing that calls advanced before it requests a further page.
// A continuation token that the server repeats does not count.
func tracePages(ctx context.Context, advanced func()) context.Context {
	return context.WithValue(ctx, pageTraceKey{}, &pageTrace{map[string]bool{}, advanced})
}

// notePage reports a request to the trace of its listing, if it has one.
func notePage(r *http.Request) {
	trace, ok := r.Context().Value(pageTraceKey{}).(*pageTrace)
	if !ok {
		return
	}

	if token := r.URL.Query().Get("continuation-token"); token != "" && !trace.seen[token] {
		trace.seen[token] = true
		trace.advanced()
	}
}
