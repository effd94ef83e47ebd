package server

import (
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/ops"
)

// A member may read its data, look for its cluster, or wait for its first users for a long time before it can let clients in.
// Until then whoever asks over HTTP is answered at once, with the reason. gRPC connections wait, see portMux.held: most clients
// don't repeat a write that was refused, and one that waited for its connection was never sent.

// doorman answers while the member starts.
type doorman struct {
	*ops.Starting
	origins []string // the web sites that may ask
	// clients and metrics are what the HTTP servers ask: this one, and then who serves for good.
	clients, metrics handover
}

// ServeHTTP implements http.Handler. A browser whose page isn't told that it may ask gives up, however short the start.
func (d *doorman) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if access.Welcome(w, r, d.origins) && r.Method == http.MethodOptions {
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

func (s *Server) answerWhileStarting(registry *prometheus.Registry, in *ops.Instruments) {
	d := &doorman{Starting: ops.NewStarting(EtcdVersion, storageVersion, registry), origins: s.cfg.CORS}
	d.clients.first, d.metrics.first = d, d
	s.doorman = d
	s.mux = s.newMux(in)
	s.mux.admits = make(chan struct{})
	s.serveHTTP(access.MeterHeaders(s.ctx, s.mux.http, s.budget), &d.clients)
	s.listenForMetrics(&d.metrics)
	s.acceptClients()
}

// admitClients hands them over to the member's own services.
func (s *Server) admitClients() {
	s.doorman.clients.to(s.router)
	close(s.mux.admits)
	for i, lis := range s.listeners.client {
		s.log.Info("serving client traffic", "address", lis.Addr().String(), "url", s.cfg.ListenClientURLs[i])
	}
	for i, lis := range s.listeners.http {
		s.log.Info("serving client traffic", "address", lis.Addr().String(), "url", s.cfg.ListenClientHTTPURLs[i], "protocol", "HTTP/1")
	}
}

// handover is an HTTP handler that gives way to another.
type handover struct {
	first http.Handler
	then  atomic.Pointer[http.Handler]
}

func (h *handover) to(then http.Handler) { h.then.Store(&then) }

func (h *handover) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if then := h.then.Load(); then != nil {
		(*then).ServeHTTP(w, r)
		return
	}
	h.first.ServeHTTP(w, r)
}
