package backup

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	active                       prometheus.Gauge
	lastUpload, lastVerification *prometheus.GaugeVec
	failures, bytes              *prometheus.CounterVec
	timelines                    prometheus.Counter
}

// newMetrics registers the runner's metrics, unless reg is nil.
func newMetrics(reg prometheus.Registerer, lag func() float64) *metrics {
	with := promauto.With(reg)
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "muster_backup_lag_seconds", Help: "Age of the oldest change that may not be in the archive; 0 on a standby.",
	}, lag)
	m := &metrics{
		active: with.NewGauge(prometheus.GaugeOpts{
			Name: "muster_backup_active", Help: "Whether this backup process writes the archive (1) or not (0).",
		}),
		lastUpload: with.NewGaugeVec(prometheus.GaugeOpts{
			Name: "muster_backup_last_upload_timestamp_seconds",
			Help: "Unix time of this process's last upload of each kind: segment (of the log) or base (full snapshot).",
		}, []string{"kind"}),
		lastVerification: with.NewGaugeVec(prometheus.GaugeOpts{
			Name: "muster_backup_last_verification_timestamp_seconds", Help: "Unix time of the archive's last verification with each result, ok or failed; 0 if there was none.",
		}, []string{"result"}),
		failures: with.NewCounterVec(prometheus.CounterOpts{
			Name: "muster_backup_failures_total", Help: "Failed attempts, by operation: upload, list, read, base, verify, prune, results, lock or record.",
		}, []string{"operation"}),
		bytes: with.NewCounterVec(prometheus.CounterOpts{
			Name: "muster_backup_uploaded_bytes_total", Help: "Size of the uploaded objects as stored, by kind: segment or base.",
		}, []string{"kind"}),
		timelines: with.NewCounter(prometheus.CounterOpts{
			Name: "muster_backup_timelines_started_total", Help: "Number of timelines that this process has started.",
		}),
	}
	for _, o := range operations {
		m.failures.WithLabelValues(string(o.op))
	}
	m.bytes.WithLabelValues("segment")
	m.bytes.WithLabelValues("base")
	return m
}

func (m *metrics) uploaded(kind string, size int64) {
	m.bytes.WithLabelValues(kind).Add(float64(size))
	m.lastUpload.WithLabelValues(kind).SetToCurrentTime()
}
