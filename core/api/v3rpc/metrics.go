package v3rpc

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
)

// A method is an entry of the access table together with its counters. The counters are resolved
// once, so that a call needs no label lookup.
type method struct {
	access.Method
	full                    string // "/service/name"
	local                   bool   // local is the result of servedLocally for this method.
	started, received, sent prometheus.Counter
	handled                 [codes.Unauthenticated + 1]prometheus.Counter
	seconds                 prometheus.Observer // nil unless the latency histogram is enabled
	ranges                  *rangeSeconds       // nil except for Range

	// The field internal is a copy of this method that is used for calls from inside the member,
	// such as the registry's watch. The copy's counters are not exported as metrics, and its own
	// field internal is nil.
	internal *method
}

// rangeSeconds holds etcd's range latency histograms for successful and failed reads.
type rangeSeconds struct{ succeeded, failed prometheus.Observer }

// metrics holds the counters that etcd's dashboards expect from a gRPC server. They use the names
// and labels of go-grpc-prometheus.
type metrics struct {
	started, received, sent, handled *prometheus.CounterVec
	seconds                          *prometheus.HistogramVec
	ranges                           rangeSeconds
	clients                          clientCounters
	slow                             prometheus.Counter
	refused                          *watchRefusals
}

func newMetrics(reg prometheus.Registerer, histogram bool) (*metrics, error) {
	labels := []string{"grpc_type", "grpc_service", "grpc_method"}
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		started:  counter("grpc_server_started_total", "Total number of RPCs started on the server.", labels...),
		received: counter("grpc_server_msg_received_total", "Total number of RPC stream messages received on the server.", labels...),
		sent:     counter("grpc_server_msg_sent_total", "Total number of gRPC stream messages sent by the server.", labels...),
		handled: counter("grpc_server_handled_total", "Total number of RPCs completed on the server, regardless of success or failure.",
			append(labels, "grpc_code")...),
	}
	m.clients.vec = counter("etcd_server_client_requests_total", "The total number of client requests per client version.", "type", "client_api_version")
	m.clients.get(versionUnknown)
	m.slow = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "muster_server_slow_requests_total",
		Help: "Unary requests that took longer than --warning-unary-request-duration.",
	})
	ranges := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "etcd_server_range_duration_seconds", Help: "The latency distributions of txn.Range",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2, 20),
	}, []string{"success"})
	m.ranges = rangeSeconds{ranges.WithLabelValues("true"), ranges.WithLabelValues("false")}
	m.refused = newWatchRefusals()
	all := []prometheus.Collector{m.started, m.received, m.sent, m.handled, m.clients.vec, m.slow, m.refused.vec, ranges}
	if histogram {
		m.seconds = prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "grpc_server_handling_seconds",
			Help: "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
		}, labels)
		all = append(all, m.seconds)
	}
	if reg == nil {
		return m, nil
	}
	for _, c := range all {
		if err := reg.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// discardCounter is an unregistered counter that absorbs the counts of internal calls.
var discardCounter = prometheus.NewCounter(prometheus.CounterOpts{Name: "discarded"})

// resolve creates all of a gRPC method's counters in advance, with the value zero. There is one
// counter for each status code. Prometheus needs two samples to compute a rate, so it would miss
// the first failure if a counter were created on first use.
func (m *metrics) resolve(row access.Method) *method {
	l := []string{string(row.Shape), row.Service, row.Name}
	r := &method{
		Method:   row,
		full:     "/" + row.Service + "/" + row.Name,
		local:    servedLocally("/" + row.Service + "/" + row.Name),
		started:  m.started.WithLabelValues(l...),
		received: m.received.WithLabelValues(l...),
		sent:     m.sent.WithLabelValues(l...),
	}
	for c := range r.handled {
		labels := append(slices.Clone(l), codes.Code(c).String())
		r.handled[c] = m.handled.WithLabelValues(labels...)
	}
	if r.full == pb.KV_Range_FullMethodName {
		r.ranges = &m.ranges
	}
	if m.seconds != nil {
		r.seconds = m.seconds.WithLabelValues(l...)
	}
	internal := &method{Method: row, full: r.full, local: r.local, started: discardCounter, received: discardCounter, sent: discardCounter}
	for c := range internal.handled {
		internal.handled[c] = discardCounter
	}
	r.internal = internal
	return r
}

// done counts a finished call.
func (r *method) done(err error, took time.Duration) {
	code := codes.OK
	if err != nil {
		// Derive the code in the same way as gRPC, which uses status.FromContextError for an error
		// that has no status.
		if s, ok := status.FromError(err); ok {
			code = s.Code()
		} else {
			code = status.FromContextError(err).Code()
		}
	}
	if int(code) >= len(r.handled) {
		code = codes.Unknown
	}
	r.handled[code].Inc()
	if r.ranges != nil && err == nil {
		r.ranges.succeeded.Observe(took.Seconds())
	} else if r.ranges != nil {
		r.ranges.failed.Observe(took.Seconds())
	}
	if r.seconds != nil {
		r.seconds.Observe(took.Seconds())
	}
}

// maxClientVersions limits how many distinct values clients can create for the API version label.
const maxClientVersions = 64

// clientCounters counts requests by the API version that the client reports. Looking up a known
// version takes one atomic load and one map access. Adding a new version copies the map.
type clientCounters struct {
	vec   *prometheus.CounterVec
	known atomic.Pointer[map[string]*clientCounter]
	mu    sync.Mutex // held while the map in the field known is replaced
}

type clientCounter struct{ unary, stream prometheus.Counter }

func (c *clientCounters) get(version string) *clientCounter {
	if m := c.known.Load(); m != nil {
		if cc := (*m)[version]; cc != nil {
			return cc
		}
	}
	return c.add(version)
}

func (c *clientCounters) add(version string) *clientCounter {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := map[string]*clientCounter{}
	if m := c.known.Load(); m != nil {
		old = *m
	}
	if cc := old[version]; cc != nil {
		return cc
	}
	if len(old) >= maxClientVersions && version != versionOther {
		version = versionOther
		if cc := old[version]; cc != nil {
			return cc
		}
	}
	next := maps.Clone(old)
	cc := &clientCounter{
		unary:  c.vec.WithLabelValues("unary", version),
		stream: c.vec.WithLabelValues("stream", version),
	}
	next[version] = cc
	c.known.Store(&next)
	return cc
}

const (
	versionUnknown = "unknown" // etcd's label for a client that sends no version
	versionOther   = "other"   // versions beyond maxClientVersions
)
