package ctl

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/inspect/doctor"
)

// stalled is the doctor.Member.Error of a member whose process is stopped or hangs.
const stalled = "it accepts connections but never responds, so its process may be suspended"

// isStalled reports whether endpoint accepts a connection and then sends nothing. The kernel
// accepts connections for a process that does not run.
func isStalled(ctx context.Context, web *http.Client, endpoint string) bool {
	var connected atomic.Bool
	limited, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	trace := &httptrace.ClientTrace{ConnectDone: func(_, _ string, err error) { connected.Store(err == nil) }}
	q, err := http.NewRequestWithContext(httptrace.WithClientTrace(limited, trace), http.MethodGet, endpoint+"/version", http.NoBody)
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

// disregardStalled removes the stalled members from the other members' lists of connected peers. A
// stalled process keeps its connections, so they do not show that it is running.
func disregardStalled(members []*doctor.Member) {
	for _, absent := range members {
		for _, m := range members {
			if absent.Error == stalled && m.Vitals != nil {
				m.Vitals.Connected = slices.DeleteFunc(m.Vitals.Connected, func(id uint64) bool { return id == absent.ID })
			}
		}
	}
}
