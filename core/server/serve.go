package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/limit/budget"
)

// newRouter returns an HTTP router with the member's access control.
func (s *Server) newRouter() *access.Router {
	return access.NewRouter(access.RouterConfig{
		Authorizer: s.accessControl, Room: s.node.Room, Carry: s.rpc.ForCaller, Basic: s.authenticateBasic,
		Hold:  s.rpc.HoldRequest,
		Hosts: s.cfg.knownHosts(), Known: s.isOwnHost,
		Message: int64(s.maxRequestBytes()) + 512<<10,
		Origins: s.cfg.CORS, Budget: s.budget, Refused: s.noteRefusal,
	})
}

// noteRefusal records an HTTP request that was refused for its permissions or its certificate.
func (s *Server) noteRefusal(path, user, from string, err error) {
	for _, reason := range []error{access.ErrForbidden, authn.ErrCertificate} {
		if errors.Is(err, reason) {
			s.insight.History.Tally(history.Event{
				Kind: history.Refusal, Action: "refused", Detail: path + ": " + reason.Error(), User: user, From: from,
			})
		}
	}
}

func (s *Server) newMux(in *ops.Instruments) *portMux {
	m := newPortMux(s.log, maxConns(), s.listeners.client[0].Addr(), in.ClientRecvBytes, in.ClientSentBytes)
	m.ticker = s.cfg.ticker
	if !s.cfg.AllowInsecure {
		m.authState = s.authState
	}
	if s.ids.client != nil {
		m.tls = &muxTLS{
			ctx: s.ctx, id: s.ids.client, clients: s.tlsClients, enrollment: s.enrollServer,
			useCommonName: s.cfg.TLS.ClientAuth || s.cfg.TLS.ClientOptional,
		}
	}
	return m
}

// acceptClients starts accepting connections on the client listeners.
func (s *Server) acceptClients() {
	for i, lis := range s.listeners.client {
		if first := slices.Index(s.listeners.client, lis); first == i {
			s.mux.serve(lis, s.protocolsOf(lis))
		}
	}
	for i, lis := range s.listeners.http {
		url := s.cfg.ListenClientHTTPURLs[i]
		s.mux.serve(lis, protocols{plain: !isTLS(url), secure: isTLS(url), onlyHTTP: true})
	}
}

// protocolsOf returns the protocols to serve on lis. An http URL and an https URL may share one
// listener.
func (s *Server) protocolsOf(lis net.Listener) (protos protocols) {
	protos.onlyGRPC = len(s.listeners.http) > 0
	for i, l := range s.listeners.client {
		if l == lis {
			protos.secure = protos.secure || isTLS(s.cfg.ListenClientURLs[i])
			protos.plain = protos.plain || !isTLS(s.cfg.ListenClientURLs[i])
		}
	}
	return protos
}

func (s *Server) serveMetrics(operators *ops.Ops) {
	handlers := s.newRouter()
	operators.RegisterMetrics(handlers)
	s.startup.metrics.switchTo(handlers)
}

func (s *Server) listenForMetrics(h http.Handler) {
	for i, lis := range s.listeners.metrics {
		lis = access.MeterHeaders(s.ctx, lis, s.budget)
		if isTLS(s.cfg.ListenMetricsURLs[i]) {
			lis = tlsListener{Listener: lis, config: s.ids.client.Server("http/1.1")}
		}
		s.serveHTTP(lis, h)
	}
}

// isProbe reports whether a path is one of the health checks, which are frequent and never long.
func isProbe(path string) bool {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return first == "health" || first == "livez" || first == "readyz"
}

// serveHTTP serves h on lis, with limits on the size of request headers and the time to send them.
func (s *Server) serveHTTP(lis net.Listener, h http.Handler) {
	if announce, next := s.cfg.OnLongWork, h; announce != nil {
		h = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !isProbe(r.URL.Path) {
				announce()
			}
			next.ServeHTTP(w, r)
		})
	}
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		// This timeout applies only to responses that are not counted against the memory budget.
		// The budget sets its own deadlines for the others.
		WriteTimeout:   budget.StallTime,
		MaxHeaderBytes: access.MaxHeaderBytes,
		ConnState:      access.TrackHeaders,
		ErrorLog:       slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		BaseContext:    func(net.Listener) context.Context { return s.ctx },
		ConnContext:    access.ConnContext,
	}
	s.http = append(s.http, srv)
	s.wg.Go(func() {
		if err := srv.Serve(lis); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			s.failUnlessClosing("HTTP", err)
		}
	})
}
