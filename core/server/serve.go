package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/budget"
)

// newRouter makes the one place for HTTP on a port.
func (s *Server) newRouter() *access.Router {
	return access.NewRouter(access.RouterConfig{
		Door: s.door, Room: s.node.Room, Carry: s.rpc.ForCaller, Basic: s.basic.Who,
		Hosts: s.cfg.knownHosts(), Known: s.knows,
		Message: int64(s.longestRequest()) + 512<<10,
		Origins: s.cfg.CORS, Budget: s.budget,
	})
}

func (s *Server) newMux(in *ops.Instruments) *portMux {
	m := newPortMux(s.log, maxConns(), s.listeners.client[0].Addr(), in.ClientRecvBytes, in.ClientSentBytes)
	m.ticker = s.cfg.ticker
	if s.ids.client != nil {
		// Who can speak HTTP/1 gets it: grpc's transport answers nothing but gRPC, whose clients offer HTTP/2 alone.
		m.tls, m.names = s.ids.client.Server("http/1.1", "h2"), s.cfg.TLS.ClientAuth
	}
	return m
}

// acceptClients takes connections in, whoever answers them by now.
func (s *Server) acceptClients() {
	for i, lis := range s.listeners.client {
		if first := slices.Index(s.listeners.client, lis); first == i {
			s.mux.serve(lis, s.speaks(lis))
		}
	}
	for i, lis := range s.listeners.http {
		url := s.cfg.ListenClientHTTPURLs[i]
		s.mux.serve(lis, speaks{plain: !secure(url), secure: secure(url), onlyHTTP: true})
	}
}

// speaks gathers what the URLs of a listener say: http and https may share one.
func (s *Server) speaks(lis net.Listener) (as speaks) {
	as.onlyGRPC = len(s.listeners.http) > 0
	for i, l := range s.listeners.client {
		if l == lis {
			as.secure = as.secure || secure(s.cfg.ListenClientURLs[i])
			as.plain = as.plain || !secure(s.cfg.ListenClientURLs[i])
		}
	}
	return as
}

func (s *Server) serveMetrics(operators *ops.Ops) {
	handlers := s.newRouter()
	operators.RegisterMetrics(handlers)
	s.doorman.metrics.to(handlers)
}

func (s *Server) listenForMetrics(h http.Handler) {
	for i, lis := range s.listeners.metrics {
		lis = access.MeterHeaders(s.ctx, lis, s.budget)
		if secure(s.cfg.ListenMetricsURLs[i]) {
			lis = tlsListener{lis, s.ids.client.Server("http/1.1")}
		}
		s.serveHTTP(lis, h)
	}
}

// serveHTTP bounds how long a client may take to say what it wants, and how
// much it may say.
func (s *Server) serveHTTP(lis net.Listener, h http.Handler) {
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		WriteTimeout:      budget.StallTime, // for answers outside the budget, which sets its own deadlines
		MaxHeaderBytes:    access.MaxHeaderBytes,
		ConnState:         access.TrackHeaders,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		BaseContext:       func(net.Listener) context.Context { return s.ctx },
		ConnContext:       access.ConnContext,
	}
	s.http = append(s.http, srv)
	s.wg.Go(func() {
		if err := srv.Serve(lis); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			s.check("HTTP", err)
		}
	})
}
