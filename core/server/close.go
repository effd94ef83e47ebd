package server

import (
	"context"
	"time"
)

// drainTime is how long calls in progress may run during shutdown before they are cancelled.
const drainTime = 400 * time.Millisecond

// Close transfers leadership, lets calls in progress finish within ctx, and releases all resources.
// It may be called more than once.
func (s *Server) Close(ctx context.Context) error {
	s.closeOnce.Do(func() {
		s.log.Info("closing the member", "name", s.cfg.Name)
		for _, stop := range s.cfg.BeforeClose {
			stop()
		}
		// Stop the mounted components and refuse new connections first, because both use the
		// services that are stopped below.
		s.cancel()
		s.mux.close()
		drain, done := context.WithTimeout(ctx, drainTime)
		defer done()
		s.rpc.Shutdown(drain)
		s.closeHTTP(drain)
		s.closeInternalConns()
		s.closeTraces(ctx)
		<-s.loginsSaved // the node holds the lock on the data directory
		s.closeErr = s.node.Close(ctx)
		s.wg.Wait()
		s.log.Info("closed the member", "name", s.cfg.Name)
	})
	return s.closeErr
}

// closeTraces flushes the remaining traces in the background.
func (s *Server) closeTraces(ctx context.Context) {
	if s.traces != nil {
		s.wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, drainTime)
			defer cancel()
			s.traces.Close(ctx)
		})
	}
}

func (s *Server) closeHTTP(ctx context.Context) {
	for _, srv := range s.http {
		if err := srv.Shutdown(ctx); err != nil {
			srv.Close()
		}
	}
	if s.gateway != nil {
		s.gateway.Wait()
	}
}

// abortOpen undoes a failed Open in reverse order.
func (s *Server) abortOpen(ctx context.Context) {
	s.cancel()
	s.closeInternalConns()
	if s.rpc != nil {
		s.rpc.Shutdown(ctx)
	}
	s.closeTraces(ctx)
	if s.node != nil {
		if err := s.node.Close(ctx); err != nil {
			s.log.Warn("cannot close the member", "error", err)
		}
	}
	if s.startup != nil {
		s.mux.close()
		drain, done := context.WithTimeout(context.WithoutCancel(ctx), drainTime)
		defer done()
		s.closeHTTP(drain)
	}
	if s.listeners != nil {
		s.listeners.close()
	}
	s.wg.Wait()
}
