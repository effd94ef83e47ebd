package ctl

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	corewatch "github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/identity/certmetric"
	"github.com/musterhq/muster/internal/limit/budget"
)

// scrapeInterval is the time between the two scrapes of a member's metrics.
const scrapeInterval = 1500 * time.Millisecond

// generateLogWrites makes all members write to their logs until ctx is done, so that sync latency
// can be measured on an idle cluster. It revokes the lease 0, which never exists, so it changes no
// data and causes no backup.
func generateLogWrites(ctx context.Context, leases pb.LeaseClient) {
	for ctx.Err() == nil {
		_, _ = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{})
		retry.Sleep(ctx, scrapeInterval/8)
	}
}

// scrapeMetrics returns a member's metrics, and how far the member's clock is ahead of the local
// clock. That offset has a resolution of one second. If there are no metrics, isFull says whether the
// member refused them for lack of memory.
func (v *invocation) scrapeMetrics(
	ctx context.Context, web *http.Client, endpoint string,
) (_ metrics, ahead time.Duration, isFull bool) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/metrics", http.NoBody)
	if err != nil {
		return nil, 0, false
	}
	sent := time.Now().Truncate(time.Second)
	resp, err := web.Do(req)
	if err != nil {
		return nil, 0, false
	}
	defer resp.Body.Close()
	if date, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		// A correct clock may show any time between the request and its response.
		received := time.Now().Truncate(time.Second)
		if date.After(received) {
			ahead = date.Sub(received)
		} else if date.Before(sent) {
			ahead = date.Sub(sent)
		}
	}
	if resp.StatusCode == http.StatusTooManyRequests {
		reason, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10)) // a partial reason matches nothing
		return nil, ahead, isMemoryRefusal(string(reason))
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return nil, ahead, false
	}
	return families, ahead, false
}

// isMemoryRefusal reports whether the text of an error says that a member lacks memory.
func isMemoryRefusal(text string) bool {
	return strings.Contains(text, budget.ErrNoMemory.Error()) || strings.Contains(text, corewatch.ErrNoRoom.Error())
}

// fetchCertificate returns the unverified certificate that a server presents at the first of its
// https URLs that answers. The handshake need not succeed, and no request is sent.
func fetchCertificate(ctx context.Context, timeout time.Duration, urls ...string) (*x509.Certificate, error) {
	var leaf *x509.Certificate
	d := tls.Dialer{Config: &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // the certificate is only inspected
		VerifyConnection:   func(s tls.ConnectionState) error { leaf = s.PeerCertificates[0]; return nil },
	}}
	failed := errors.New("it has no https URL")
	for _, text := range urls {
		u, err := url.Parse(text)
		if err != nil || u.Scheme != "https" {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		conn, err := d.DialContext(ctx, "tcp", u.Host)
		cancel()
		failed = err
		if err == nil {
			_ = conn.Close() // nothing was written
		}
		if leaf != nil {
			return leaf, nil
		}
	}
	return nil, failed
}

type metrics map[string]*dto.MetricFamily

// value returns the value of a gauge or counter without labels.
func (m metrics) value(name string) float64 {
	for _, metric := range m[name].GetMetric() {
		return metric.GetGauge().GetValue() + metric.GetCounter().GetValue() + metric.GetUntyped().GetValue()
	}
	return 0
}

// label returns the value of the given label in a metric that has a single series, or "" if there
// is none.
func (m metrics) label(name, label string) string {
	for _, metric := range m[name].GetMetric() {
		for _, l := range metric.GetLabel() {
			if l.GetName() == label {
				return l.GetValue()
			}
		}
	}
	return ""
}

// memberIDs parses the given label of each series of a metric as a member ID, and returns the IDs.
func (m metrics) memberIDs(name, label string) (ids []uint64) {
	for _, metric := range m[name].GetMetric() {
		for _, l := range metric.GetLabel() {
			if id, err := strconv.ParseUint(l.GetValue(), 16, 64); l.GetName() == label && err == nil {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

// authorities returns the validity of the member's CAs.
func (m metrics) authorities() (all []doctor.Validity) {
	timeOf := func(name string, use certmetric.Use) time.Time {
		for _, metric := range m[name].GetMetric() {
			if slices.ContainsFunc(metric.GetLabel(), func(l *dto.LabelPair) bool { return l.GetName() == "use" && l.GetValue() == string(use) }) {
				return time.Unix(int64(metric.GetGauge().GetValue()), 0)
			}
		}
		return time.Time{}
	}
	for _, use := range []certmetric.Use{certmetric.CA, certmetric.PeerCA} {
		if end := timeOf("muster_certificate_expiry_timestamp_seconds", use); !end.IsZero() {
			all = append(all, doctor.Validity{NotBefore: timeOf("muster_certificate_start_timestamp_seconds", use), NotAfter: end})
		}
	}
	return all
}

// syncs returns the number of log syncs and their total duration in seconds.
func (m metrics) syncs() (n uint64, took float64) {
	for _, metric := range m["etcd_disk_wal_fsync_duration_seconds"].GetMetric() {
		return metric.GetHistogram().GetSampleCount(), metric.GetHistogram().GetSampleSum()
	}
	return 0, 0
}

// computeVitals derives a member's vitals from two scrapes. It returns nil if either scrape failed.
func computeVitals(before, after metrics) *doctor.Vitals {
	if before == nil || after == nil {
		return nil
	}
	n0, took0 := before.syncs()
	n, took := after.syncs()
	if n < n0 { // the member restarted between the scrapes
		n0, took0 = 0, 0
	}
	return &doctor.Vitals{
		Connected: after.memberIDs("etcd_network_active_peers", "Remote"),
		Diverged:  after.memberIDs("muster_server_diverged", "Member"),
		Sync:      time.Duration((took - took0) / float64(max(1, n-n0)) * float64(time.Second)),
		DiskFree:  int64(after.value("muster_disk_free_bytes")),
		DiskSize:  int64(after.value("muster_disk_size_bytes")),
		Level:     int(after.value("muster_server_feature_level")),
		Suspects:  int(after.value("muster_leases_suspect")),

		Overloaded: after.value("muster_server_overloaded") > 0,
		History:    int64(after.value("muster_mvcc_history_bytes")),
		Retention:  after.label("muster_server_auto_compaction", "retention"),
		Release:    after.label("muster_server_release", "release"),
		CAs:        after.authorities(),

		Compacted:   after.value("etcd_debugging_mvcc_compact_revision") > 0,
		MemoryUsed:  int64(after.value("muster_server_memory_used_bytes")),
		MemoryLimit: int64(after.value("muster_server_memory_limit_bytes")),
		MemoryFull:  after.value("muster_server_memory_full") > 0,
		Capacity:    int64(after.value("muster_server_store_capacity_bytes")),

		ClusterLevel: int(after.value("muster_cluster_feature_level")),
		MaxLevel:     int(after.value("muster_server_max_feature_level")),
	}
}
