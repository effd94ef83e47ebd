package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

// Member is the interface that the handlers need from the member.
type Member interface {
	// Err returns the reason why the member stopped, or nil while it is running.
	Err() error
	Leader() uint64
	IsLearner() bool
	// Alarms returns etcd's names for the active alarms that affect health: NOSPACE and CORRUPT.
	Alarms() []string
	// ReadBarrier returns nil if the member can serve a linearizable read.
	ReadBarrier(ctx context.Context) error
	Stats() Stats
}

// Config configures an Ops.
type Config struct {
	Member Member
	// MemberID is reported by the etcd_server_id metric.
	MemberID uint64
	// Version, ClusterVersion and StorageVersion are reported by /version and the version metrics,
	// for example 3.7.3, 3.7.0 and 3.7.0.
	Version, ClusterVersion, StorageVersion string
	// DataDir selects the file system for the disk metrics.
	DataDir string
	// CheckTimeout bounds one health check. The default is 5 s.
	CheckTimeout time.Duration
	Registry     *prometheus.Registry // if nil, a new registry is used
	Logger       *slog.Logger         // nil disables logging
	// Named, if set, returns the further metrics that the sender of a scrape may see.
	Named func(*http.Request) []*dto.MetricFamily
}

// Ops serves the operational endpoints.
type Ops struct {
	cfg    Config
	health healthMetrics
}

// New returns an Ops and registers the metrics that are read from the member.
func New(cfg Config) (*Ops, error) {
	cfg.CheckTimeout = cmp.Or(cfg.CheckTimeout, 5*time.Second)
	if cfg.Registry == nil {
		cfg.Registry = prometheus.NewRegistry()
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	o := &Ops{cfg: cfg, health: newHealthMetrics()}
	for _, p := range []probe{o.livez(), o.readyz()} {
		for _, c := range p.checks {
			for _, status := range []string{"success", "error"} {
				o.health.total.WithLabelValues(p.kind, c.name, status)
			}
		}
	}
	for _, c := range append(o.health.all(), newCollector(cfg)) {
		if err := cfg.Registry.Register(c); err != nil {
			return nil, err
		}
	}
	return o, nil
}

// Mux is the part of *http.ServeMux that registers handlers.
type Mux interface {
	Handle(pattern string, handler http.Handler)
}

// Register mounts all endpoints of the client port, except for the profiles.
func (o *Ops) Register(mux Mux) {
	mux.Handle("/version", http.HandlerFunc(o.serveVersion))
	mux.Handle("/debug/vars", http.HandlerFunc(o.serveVars))
	o.RegisterMetrics(mux)
}

// RegisterProfiles mounts Go's profiles under /debug/pprof/, like etcd's --enable-pprof. They
// reveal the process's internals, so access to them must be restricted.
func (o *Ops) RegisterProfiles(mux Mux) {
	mux.Handle("/debug/pprof/", http.HandlerFunc(pprof.Index))
	mux.Handle("/debug/pprof/cmdline", http.HandlerFunc(pprof.Cmdline))
	mux.Handle("/debug/pprof/profile", http.HandlerFunc(pprof.Profile))
	mux.Handle("/debug/pprof/symbol", http.HandlerFunc(pprof.Symbol))
	mux.Handle("/debug/pprof/trace", http.HandlerFunc(pprof.Trace))
}

func (o *Ops) serveMetrics(w http.ResponseWriter, q *http.Request) {
	gather := func() ([]*dto.MetricFamily, error) {
		families, err := o.cfg.Registry.Gather()
		if o.cfg.Named != nil {
			families = append(families, o.cfg.Named(q)...)
		}
		return families, err
	}
	promhttp.HandlerFor(prometheus.GathererFunc(gather), promhttp.HandlerOpts{}).ServeHTTP(w, q)
}

// RegisterMetrics mounts the endpoints of a metrics listener: metrics and health checks.
func (o *Ops) RegisterMetrics(mux Mux) {
	mux.Handle("/metrics", promhttp.InstrumentMetricHandler(o.cfg.Registry, http.HandlerFunc(o.serveMetrics)))
	mux.Handle("/health", http.HandlerFunc(o.serveHealth))
	for _, probe := range []probe{o.livez(), o.readyz()} {
		mux.Handle(probe.path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { o.serveProbe(w, r, probe) }))
		for _, c := range probe.checks {
			single := probe.only(c)
			mux.Handle(single.path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { o.serveProbe(w, r, single) }))
		}
	}
}

func (o *Ops) serveVersion(w http.ResponseWriter, r *http.Request) {
	if !requireGet(w, r) {
		return
	}
	w.Header().Set("Content-Type", "application/json")
	cluster := o.cfg.ClusterVersion
	if v := o.cfg.Member.Stats().ClusterVersion; v != "" {
		cluster = v
	}
	// The write fails only if the client has disconnected.
	_, _ = io.WriteString(w, mustJSON(versions{o.cfg.Version, cluster, o.cfg.StorageVersion}))
}

// versions is the body of a /version response.
type versions struct {
	Server  string `json:"etcdserver"`
	Cluster string `json:"etcdcluster"`
	Storage string `json:"storage"`
}

// mustJSON returns v as JSON, and panics if it cannot be encoded.
func mustJSON(v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(b)
}

// requireGet reports whether r is a GET. If not, it writes etcd's 405 response.
func requireGet(w http.ResponseWriter, r *http.Request) bool {
	if r.Method == http.MethodGet {
		return true
	}
	w.Header().Set("Allow", http.MethodGet)
	http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
	return false
}
