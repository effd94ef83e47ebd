package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// requestGrace is how long a stopping agent lets a request run, measured from the request's
	// start. Streams and long polls have usually run longer already, so they are aborted at once.
	requestGrace = 2 * time.Second
	// cleanupGrace is how long the handlers of aborted requests may take to release their
	// resources.
	cleanupGrace = 3 * time.Second
)

// An httpServer finishes the requests that it has accepted before it stops. http.Server.Shutdown
// would drop unread requests and wait indefinitely for streams.
type httpServer struct {
	http.Server
	changed chan struct{}

	mu   sync.Mutex
	busy map[net.Conn]time.Time
}

// serveHTTP serves h on l within the memory budget. Serving begins after all parts have started and
// ends before they stop.
func (a *agent) serveHTTP(ctx context.Context, l net.Listener, h http.Handler) {
	a.serveHTTPS(ctx, l, nil, h)
}

// serveHTTPS is like serveHTTP, but uses TLS unless secure is nil.
func (a *agent) serveHTTPS(ctx context.Context, l net.Listener, secure *tls.Config, h http.Handler) {
	metered := access.MeterHeaders(ctx, l, a.budget)
	if secure != nil {
		metered = tls.NewListener(metered, secure)
	}
	s := &httpServer{changed: make(chan struct{}, 1), busy: map[net.Conn]time.Time{}}
	s.Server = http.Server{
		Handler: a.withinBudget(h), ConnState: s.track, BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext:       access.ConnContext,
		ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: access.MaxHeaderBytes,
		// This timeout applies to responses that are not charged to the memory budget. For the
		// other responses, the budget sets its own deadlines.
		WriteTimeout: budget.StallTime,
		ErrorLog:     slog.NewLogLogger(a.log.Handler(), slog.LevelWarn),
	}
	a.serving = append(a.serving, func() {
		var accepting sync.WaitGroup
		accepting.Go(func() {
			if err := s.Serve(metered); !errors.Is(err, net.ErrClosed) {
				a.fail(err)
			}
		})
		a.onStop(func() error {
			l.Close()
			accepting.Wait()
			s.SetKeepAlivesEnabled(false)
			s.awaitIdle(func(newest time.Time) time.Time { return newest.Add(requestGrace) })
			err := s.Close()
			limit := time.Now().Add(cleanupGrace)
			s.awaitIdle(func(time.Time) time.Time { return limit })
			return err
		})
	})
}

func (s *httpServer) track(c net.Conn, state http.ConnState) {
	access.TrackHeaders(c, state)
	s.mu.Lock()
	defer s.mu.Unlock()
	if state == http.StateNew || state == http.StateActive {
		s.busy[c] = time.Now()
		return
	}
	delete(s.busy, c)
	chanutil.Signal(s.changed)
}

// awaitIdle waits until no request is in progress or a deadline has passed. It gets the deadline by
// calling the given function with the start time of the newest request.
func (s *httpServer) awaitIdle(deadline func(newest time.Time) time.Time) {
	for {
		var newest time.Time
		s.mu.Lock()
		for _, since := range s.busy {
			if since.After(newest) {
				newest = since
			}
		}
		s.mu.Unlock()
		if newest.IsZero() {
			return
		}
		select {
		case <-s.changed:
		case <-time.After(time.Until(deadline(newest))):
			return
		}
	}
}
