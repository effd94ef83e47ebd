package ctl

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"os"
	"sync/atomic"
)

// isStalled reports whether endpoint accepts a connection and then sends nothing until web times
// out. The kernel accepts connections for a process that does not run.
func isStalled(ctx context.Context, web *http.Client, endpoint string) bool {
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{ConnectDone: func(_, _ string, err error) { connected.Store(err == nil) }}
	ctx = httptrace.WithClientTrace(ctx, trace)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/version", http.NoBody)
	if err != nil {
		return false
	}
	r, err := web.Do(q)
	if err == nil {
		_ = r.Body.Close()
		return false
	}
	return connected.Load() && os.IsTimeout(err)
}
