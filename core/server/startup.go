package server

import (
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/ops"
)

// A member may take a long time to read its data, find its cluster or create the root user. During
// that time HTTP requests fail immediately, with an error that explains the delay. gRPC connections
// wait instead (see portMux.waitUntilServing), because most clients do not retry a rejected write.
// A write that is waiting for its connection has not been sent yet, so the client sends it once the
// member is ready.

// startupHandler serves HTTP while the member starts.
type startupHandler struct {
	*ops.Starting
	origins []string // allowed CORS origins
	// clients and metrics are the handlers of the HTTP servers. They delegate to the startupHandler
	// until the real routers are ready.
	clients, metrics switchHandler
}

// ServeHTTP implements http.Handler. It answers CORS preflight requests, because a browser does not
// retry after a failed preflight.
func (d *startupHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if access.AllowOrigin(w, r, d.origins) && r.Method == http.MethodOptions {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	if strings.HasPrefix(r.URL.Path, "/v1/") {
		w.Header().Set("Retry-After", "1")
		access.Deny(w, r, d.Reason(), http.StatusServiceUnavailable)
		return
	}
	d.Starting.ServeHTTP(w, r)
}

func (s *Server) serveDuringStartup(registry *prometheus.Registry, in *ops.Instruments) {
	d := &startupHandler{Starting: ops.NewStarting(EtcdVersion, storageVersion, registry), origins: s.cfg.CORS}
	d.clients.first, d.metrics.first = d, d
	s.startup = d
	s.mux = s.newMux(in)
	s.mux.serving = make(chan struct{})
	s.serveHTTP(access.MeterHeaders(s.ctx, s.mux.http, s.budget), &d.clients)
	s.listenForMetrics(&d.metrics)
	s.acceptClients()
}

// admitClients switches the client port from the startup handler to the member's services.
func (s *Server) admitClients() {
	if clients := s.tlsClients; clients != nil {
		clients.node.Store(&s.node)
		s.wg.Go(func() { clients.sweepClients(s.ctx) })
	}
	close(s.authKnown)
	s.startup.clients.switchTo(s.router)
	s.mux.admit(s.ready)
	for i, lis := range s.listeners.client {
		s.log.Info("serving client traffic", "address", lis.Addr().String(), "url", s.cfg.ListenClientURLs[i])
	}
	for i, lis := range s.listeners.http {
		s.log.Info("serving client traffic", "address", lis.Addr().String(), "url", s.cfg.ListenClientHTTPURLs[i], "protocol", "HTTP/1")
	}
}

// A switchHandler delegates requests to an initial handler until switchTo replaces it.
type switchHandler struct {
	first http.Handler
	then  atomic.Pointer[http.Handler]
}

func (h *switchHandler) switchTo(then http.Handler) { h.then.Store(&then) }

func (h *switchHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if then := h.then.Load(); then != nil {
		(*then).ServeHTTP(w, r)
		return
	}
	h.first.ServeHTTP(w, r)
}
