package ops

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Starting serves the operational endpoints while a member is loading its data, waiting for other
// members, or waiting for its initial users to be created. It reports the member as alive but not
// ready, with the reason.
type Starting struct {
	version string
	metrics http.Handler
	waits   atomic.Pointer[string]
}

// NewStarting returns a [Starting] handler that reports the given versions and the registry's
// metrics.
func NewStarting(version, storageVersion string, registry *prometheus.Registry) *Starting {
	s := &Starting{
		// etcd reports "not_decided" until the cluster has formed.
		version: mustJSON(versions{version, "not_decided", storageVersion}),
		metrics: promhttp.HandlerFor(registry, promhttp.HandlerOpts{}),
	}
	s.WaitsFor("loading its data")
	return s
}

// WaitsFor sets the reason why the member is not serving yet.
func (s *Starting) WaitsFor(what string) { s.waits.Store(&what) }

// Reason returns a message that says that the member is starting, and why it is not ready.
func (s *Starting) Reason() string { return "this member is starting: " + *s.waits.Load() }

// ServeHTTP serves the version, health and metrics endpoints. Other requests get status 503.
func (s *Starting) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	top, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	switch top {
	case "metrics":
		s.metrics.ServeHTTP(w, r)
		return
	case "version", "health", "livez", "readyz":
		if !requireGet(w, r) {
			return
		}
	}
	w.Header().Set("X-Content-Type-Options", "nosniff")
	switch top {
	case "version":
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, s.version)
	case "health":
		http.Error(w, healthLine(s.Reason()), http.StatusServiceUnavailable)
	case "livez":
		if r.URL.Query().Has("verbose") {
			_, _ = io.WriteString(w, "[+]process ok: "+s.Reason()+"\n")
		}
		_, _ = io.WriteString(w, "ok\n")
	case "readyz":
		http.Error(w, "[-]started failed: "+s.Reason(), http.StatusServiceUnavailable)
	default:
		w.Header().Set("Retry-After", "1")
		http.Error(w, s.Reason(), http.StatusServiceUnavailable)
	}
}
