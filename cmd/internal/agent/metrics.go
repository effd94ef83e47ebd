package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/musterhq/muster/internal/limit/budget"
)

// metricsPart serves metrics and health on the HTTP API's port, and on a separate port that other
// hosts may reach.
type metricsPart struct {
	listen     string
	registered http.Handler // serves /registered in `muster registrar run`
}

func (p *metricsPart) declare(s *schema) {
	s.flags.StringVar(&p.listen, "metrics-listen", "", "address on which to serve /metrics, /livez and /readyz (default: none)")
}

func (p *metricsPart) start(ctx context.Context, a *agent) error {
	a.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	a.metrics.MustRegister(statusCollector{a})
	if a.router != nil {
		a.mountHealth(a.router.Handle)
	}
	if p.listen == "" {
		return nil
	}
	l, err := a.listen("metrics-listen", p.listen)
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	a.mountHealth(mux.Handle)
	if isSidecar(a.cfg) {
		mux.Handle("GET /registered", newSidecarProbe(a))
	} else if p.registered != nil {
		mux.Handle("GET /registered", p.registered)
	}
	a.serveHTTP(ctx, l, mux)
	return nil
}

// ServeMetrics serves /metrics and /livez for another daemon, with the limits of the agent's port.
func ServeMetrics(ctx context.Context, address string, log *slog.Logger, c prometheus.Collector) (stop func() error, err error) {
	a := &agent{log: log, metrics: prometheus.NewRegistry(), budget: budget.New(budgetSize), failed: make(chan error, 1)}
	a.metrics.MustRegister(c, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	l, err := a.listen("metrics-listen", address)
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	a.mountMetrics(mux.Handle)
	a.serveHTTP(ctx, l, mux)
	for _, serve := range a.serving {
		serve()
	}
	return a.close, nil
}

func (a *agent) mountMetrics(handle func(string, http.Handler)) {
	handle("GET /metrics", promhttp.HandlerFor(a.metrics, promhttp.HandlerOpts{}))
	handle("GET /livez", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") }))
}

// mountHealth adds the routes for monitoring.
func (a *agent) mountHealth(handle func(string, http.Handler)) {
	a.mountMetrics(handle)
	handle("GET /readyz", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if err := a.checkReady(a.partStatuses()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
	}))
}
