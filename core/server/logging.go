package server

import (
	"io"
	"log/slog"
	"os"
	"runtime"

	"github.com/musterhq/muster/internal/process/config"
)

// ParseLevel parses etcd's names of log levels.
func ParseLevel(s string) (slog.Level, error) { return config.ParseLevel(s) }

// NewLogger returns a logger that writes to w in etcd's format: one JSON object per line with
// level, ts, caller and msg, or text if format is "console".
func NewLogger(w io.Writer, level, format string) (*slog.Logger, error) {
	l, err := ParseLevel(level)
	if err != nil {
		return nil, err
	}
	return config.Log{Format: format, EtcdConsole: true}.NewLogger(w, l), nil
}

// OpenLog opens c.LogOutputs. Files are appended to and stay open until the process exits.
func (c *Config) OpenLog() (io.Writer, error) { return c.logSettings().OpenOutputs(os.Stderr) }

func (c *Config) logSettings() config.Log {
	return config.Log{Level: c.LogLevel, Format: c.LogFormat, Outputs: c.LogOutputs, Rotate: c.EnableLogRotation, Rotation: c.LogRotation}
}

// startAttrs returns the attributes of the startup log line: the configuration under etcd's names.
func (c *Config) startAttrs(versionLine string) []any {
	return append([]any{
		"etcd-version", versionLine, "go-version", runtime.Version(), "go-os", runtime.GOOS, "go-arch", runtime.GOARCH,
		"name", c.Name, "data-dir", c.DataDir,
		"heartbeat-interval", c.HeartbeatInterval, "election-timeout", c.ElectionTimeout,
		"initial-advertise-peer-urls", c.InitialAdvertisePeerURLs, "listen-peer-urls", c.ListenPeerURLs,
		"advertise-client-urls", c.AdvertiseClientURLs, "listen-client-urls", c.ListenClientURLs,
		"listen-client-http-urls", c.ListenClientHTTPURLs, "listen-metrics-urls", c.ListenMetricsURLs,
		"initial-cluster", c.InitialCluster, "initial-cluster-state", c.InitialClusterState, "initial-cluster-token", c.InitialClusterToken,
		"quota-backend-bytes", c.QuotaBackendBytes, "max-request-bytes", c.MaxRequestBytes, "max-txn-ops", c.MaxTxnOps,
		"max-concurrent-streams", c.MaxConcurrentStreams, "max-pending-requests", c.MaxPendingRequests,
		"auto-compaction-mode", c.AutoCompactionMode, "auto-compaction-retention", c.AutoCompactionRetention,
		"unsafe-no-fsync", c.UnsafeNoFsync,
		"snapshot-count", c.SnapshotCount,
	}, c.Logged...)
}
