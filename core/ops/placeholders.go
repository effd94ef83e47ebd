package ops

import "github.com/prometheus/client_golang/prometheus"

// Reasons why an etcd metric stays at zero.
const (
	notCounted  = "not counted"
	noPhases    = "checkpoints are written in one step and have no commit phases"
	noDefrag    = "Muster needs no defragmentation"
	noProxy     = "the agent and muster grpc-proxy export muster_agent_etcd_* metrics instead"
	noStore     = "v2 keys are stored and counted as ordinary keys"
	checkpoints = "checkpoints are measured by etcd_disk_backend_snapshot_duration_seconds"
)

// A placeholder is an unlabelled etcd metric that stays at zero.
type placeholder struct {
	make               func(name, help string) prometheus.Collector
	name, help, reason string
}

// placeholders returns the metrics for features that Muster lacks or does not measure. They are
// exported so that dashboards and recording rules that use them keep working.
func placeholders() []placeholder {
	histogram := func(name, help string) prometheus.Collector {
		return prometheus.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help})
	}
	gauge := func(name, help string) prometheus.Collector {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	counter := func(name, help string) prometheus.Collector {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	return []placeholder{
		{histogram, "etcd_debugging_disk_backend_commit_rebalance_duration_seconds", "The latency distributions of commit.rebalance called by bboltdb backend.", noPhases},
		{histogram, "etcd_debugging_disk_backend_commit_spill_duration_seconds", "The latency distributions of commit.spill called by bboltdb backend.", noPhases},
		{histogram, "etcd_debugging_disk_backend_commit_write_duration_seconds", "The latency distributions of commit.write called by bboltdb backend.", noPhases},
		{histogram, "etcd_debugging_lease_ttl_total", "Bucketed histogram of lease TTLs.", notCounted},
		{histogram, "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", "Bucketed histogram of db compaction pause duration.", notCounted},
		{histogram, "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "Bucketed histogram of db compaction total duration.", notCounted},
		{histogram, "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", "Bucketed histogram of index compaction pause duration.", notCounted},
		{histogram, "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", "The total duration in seconds of running through the send loop control stream response.", notCounted},
		{histogram, "etcd_debugging_server_watch_send_loop_progress_duration_seconds", "The total duration in seconds of running through the progress loop control stream response.", notCounted},
		{histogram, "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", "The average duration in seconds of running through the send loop watch stream response, per event.", notCounted},
		{histogram, "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", "The total duration in seconds of running through the send loop watch stream response all events.", notCounted},
		{histogram, "etcd_debugging_snap_save_marshalling_duration_seconds", "The marshalling cost distributions of save called by snapshot.", checkpoints},
		{histogram, "etcd_debugging_snap_save_total_duration_seconds", "The total latency distributions of save called by snapshot.", checkpoints},
		{histogram, "etcd_disk_backend_defrag_duration_seconds", "The latency distribution of backend defragmentation.", noDefrag},
		{histogram, "etcd_mvcc_hash_duration_seconds", "The latency distribution of storage hash operation.", notCounted},
		{histogram, "etcd_mvcc_hash_rev_duration_seconds", "The latency distribution of storage hash by revision operation.", notCounted},
		{histogram, "etcd_snap_db_fsync_duration_seconds", "The latency distributions of fsyncing .snap.db file", checkpoints},
		{histogram, "etcd_snap_db_save_total_duration_seconds", "The total latency distributions of v3 snapshot save", checkpoints},
		{histogram, "etcd_snap_fsync_duration_seconds", "The latency distributions of fsync called by snap.", checkpoints},
		{gauge, "etcd_debugging_auth_revision", "The current revision of auth store.", "use the AuthStatus call instead"},
		{gauge, "etcd_debugging_mvcc_db_compaction_last", "The unix time of the last db compaction. Resets to 0 on start.", notCounted},
		{gauge, "etcd_debugging_mvcc_total_put_size_in_bytes", "The total size of put kv pairs seen by this member.", notCounted},
		{gauge, "etcd_debugging_store_watchers", "Count of currently active watchers.", noStore},
		{gauge, "etcd_disk_defrag_inflight", "Whether or not defrag is active on the member. 1 means active, 0 means not.", noDefrag},
		{gauge, "etcd_grpc_proxy_cache_hits_total", "Total number of cache hits", noProxy},
		{gauge, "etcd_grpc_proxy_cache_keys_total", "Total number of keys/ranges cached", noProxy},
		{gauge, "etcd_grpc_proxy_cache_misses_total", "Total number of cache misses", noProxy},
		{gauge, "etcd_grpc_proxy_watchers_coalescing_total", "Total number of current watchers coalescing", noProxy},
		{gauge, "etcd_mvcc_db_open_read_transactions", "The number of currently open read transactions", "reads do not use database transactions"},
		{counter, "etcd_debugging_mvcc_db_compaction_keys_total", "Total number of db keys compacted.", notCounted},
		{counter, "etcd_debugging_store_expires_total", "Total number of expired keys.", noStore},
		{counter, "etcd_debugging_store_watch_requests_total", "Total number of incoming watch requests (new or reestablished).", noStore},
		{counter, "etcd_grpc_proxy_events_coalescing_total", "Total number of events coalescing", noProxy},
		{counter, "etcd_mvcc_range_total", "Total number of ranges seen by this member.", "use grpc_server_handled_total instead"},
		{counter, "etcd_server_slow_read_indexes_total", "The total number of pending read indexes not in sync with leader's or timed out read index requests.", notCounted},
		{counter, "etcd_server_learner_promote_successes", "The total number of successful learner promotions while this member is leader.", notCounted},
		{counter, "etcd_server_slow_apply_total", "The total number of slow apply requests (likely overloaded from slow disk).", notCounted},
		{counter, "etcd_server_learner_promote_failures", "The total number of failed learner promotions (likely learner not ready) while this member is leader.", notCounted},
	}
}

func placeholderCollectors() []prometheus.Collector {
	all := placeholderVectors()
	for _, m := range placeholders() {
		all = append(all, m.make(m.name, m.help))
	}
	return all
}

// Placeholders returns the etcd metrics that always stay at zero. It maps each metric's name to the
// reason.
func Placeholders() map[string]string {
	all := map[string]string{
		"etcd_server_apply_duration_seconds":   notCounted,
		"etcd_server_request_duration_seconds": "use grpc_server_handling_seconds instead, with --metrics=extensive",
		"etcd_server_feature_enabled":          "--feature-gates has no effect",
	}
	for _, m := range placeholders() {
		all[m.name] = m.reason
	}
	return all
}

// placeholderVectors returns the placeholders that have labels. Each gets one series, because an
// empty vector is not exported.
func placeholderVectors() []prometheus.Collector {
	apply := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "etcd_server_apply_duration_seconds", Help: "The latency distributions of v2 apply called by backend.",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2, 20),
	}, []string{"version", "op", "success"})
	apply.WithLabelValues("v3", "Put", "true")
	request := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "etcd_server_request_duration_seconds", Help: "Response latency distribution in seconds for each type.",
		Buckets: prometheus.ExponentialBuckets(0.001, 2, 13),
	}, []string{"type", "success"})
	request.WithLabelValues("Put", "true")
	feature := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "etcd_server_feature_enabled", Help: "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
	}, []string{"name", "stage"})
	for _, g := range []string{"AllAlpha", "CompactHashCheck", "InitialCorruptCheck", "LeaseCheckpoint", "LeaseCheckpointPersist", "StopGRPCServiceOnDefrag"} {
		feature.WithLabelValues(g, "ALPHA")
	}
	feature.WithLabelValues("AllBeta", "BETA")
	return []prometheus.Collector{apply, request, feature}
}
