package ecosystem

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

const (
	monitoring = "../../../deploy/monitoring/"
	runbooks   = "../../../docs/operate/alerts.md"
)

type alert struct {
	Alert, Expr string
	Annotations map[string]string
}

func alerts(t *testing.T) []alert {
	t.Helper()
	text, err := os.ReadFile(monitoring + "alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var rules struct {
		Groups []struct{ Rules []alert }
	}
	if err := yaml.Unmarshal(text, &rules); err != nil || len(rules.Groups) == 0 || len(rules.Groups[0].Rules) < 10 {
		t.Fatalf("alerts.yaml: %v, %+v", err, rules)
	}
	var all []alert
	for _, g := range rules.Groups {
		all = append(all, g.Rules...)
	}
	return slices.DeleteFunc(all, func(a alert) bool { return a.Alert == "" }) // a recording rule
}

// dashboardQueries returns the queries of the dashboard's panels.
func dashboardQueries(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(monitoring + "dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var board struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, p := range board.Panels {
		for _, q := range p.Targets {
			all = append(all, strings.NewReplacer("$__rate_interval", "5m", "$job", "muster", "$instance", ".*").Replace(q.Expr))
		}
	}
	if len(all) < 10 {
		t.Fatalf("the dashboard has %d queries only", len(all))
	}
	return all
}

func TestPrometheusAcceptsAlertsAndDashboardQueries(t *testing.T) {
	slot.Parallel(t)
	promtool := prereq.Program(t, "promtool")
	// promtool checks only rules, so wrap each query in a recording rule.
	var rules strings.Builder
	rules.WriteString("groups:\n- name: dashboard\n  rules:\n")
	for i, q := range dashboardQueries(t) {
		fmt.Fprintf(&rules, "  - {record: 'query:%d', expr: %q}\n", i, q)
	}
	board := filepath.Join(t.TempDir(), "dashboard.yaml")
	if err := os.WriteFile(board, []byte(rules.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"check", "rules", monitoring + "alerts.yaml", board}, {"test", "rules", monitoring + "alerts_test.yaml"}} {
		if out, err := exec.Command(promtool, args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
}

func TestEachAlertFiresInATestAndHasARunbook(t *testing.T) {
	text := map[string]string{}
	for _, path := range []string{runbooks, monitoring + "alerts_test.yaml"} {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		text[path] = string(b)
	}
	for _, a := range alerts(t) {
		if !strings.Contains(text[runbooks], "\n## "+a.Alert+"\n") || !strings.HasSuffix(a.Annotations["runbook_url"], "/docs/operate/alerts.md#"+strings.ToLower(a.Alert)) {
			t.Errorf("%s has no runbook", a.Alert)
		}
		if !strings.Contains(text[monitoring+"alerts_test.yaml"], `alertname="`+a.Alert+`"`) {
			t.Errorf("%s never fires in alerts_test.yaml", a.Alert)
		}
	}
}

// mixin lists the metrics that etcd's alerts and dashboard use (contrib/mixin).
var mixin = strings.Fields(`
etcd_network_peer_sent_failures_total etcd_server_has_leader etcd_server_leader_changes_seen_total grpc_server_handled_total grpc_server_handling_seconds_bucket
etcd_network_peer_round_trip_time_seconds_bucket etcd_server_proposals_failed_total etcd_disk_wal_fsync_duration_seconds_bucket etcd_disk_backend_commit_duration_seconds_bucket
etcd_mvcc_db_total_size_in_bytes etcd_mvcc_db_total_size_in_use_in_bytes etcd_server_quota_backend_bytes grpc_server_started_total process_resident_memory_bytes
etcd_network_client_grpc_received_bytes_total etcd_network_client_grpc_sent_bytes_total etcd_network_peer_received_bytes_total etcd_network_peer_sent_bytes_total
etcd_server_proposals_applied_total etcd_server_proposals_committed_total etcd_server_proposals_pending`)

// mayStayZero lists the metrics that may be zero in this test, because its workload does not
// reliably change them.
var mayStayZero = []string{
	// Appears only after hundreds of registrations are lost.
	"muster_leases_suspect",
	"muster_server_memory_full",                        // set only while clients are refused
	"muster_server_overloaded",                         // set only while many hosts wait
	"muster_watch_fell_behind_total",                   // appears only after a client has stalled
	"etcd_debugging_mvcc_slow_watcher_total",           // appears only after a client has stalled
	"etcd_server_proposals_pending",                    // nonzero only briefly
	"etcd_disk_backend_commit_duration_seconds_bucket", // appears only after a checkpoint
}

func TestMonitoredMetricsChange(t *testing.T) {
	slot.Parallel(t)
	wanted := slices.Clone(mixin)
	for _, a := range alerts(t) {
		wanted = append(wanted, metricsOf(a.Expr)...)
	}
	for _, q := range dashboardQueries(t) {
		wanted = append(wanted, metricsOf(q)...)
	}
	// These series exist only for certain members, links, agents, quotas, certificates, services or scrapers.
	// internal/test/e2e covers them.
	wanted = slices.DeleteFunc(wanted, func(name string) bool {
		return name == "muster_server_diverged" || strings.HasPrefix(name, "muster_link_") || strings.HasPrefix(name, "muster_agent_") ||
			strings.HasPrefix(name, "muster_quota_") || strings.HasPrefix(name, "muster_certificate_") ||
			name == "muster_service_down" || name == "muster_scrape_login_failed"
	})
	if runtime.GOOS != "linux" { // only Linux reports the system's memory
		wanted = slices.DeleteFunc(wanted, func(name string) bool {
			return name == "muster_server_memory_limit_bytes" || name == "muster_server_store_capacity_bytes"
		})
	}
	slices.Sort(wanted)
	wanted = slices.Compact(wanted)
	c := mustertest.Start(t, 3, "--dns-listen=127.0.0.1:0", "--metrics=extensive")
	seen := map[string]float64{} // the largest value of each metric
	scrape := func(member int) map[string]float64 {
		now := metrics(t, c.Endpoints()[member])
		for name, value := range now {
			seen[name] = max(seen[name], value)
		}
		return now
	}
	client := c.Client()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := client.Grant(ctx, time.Second); err != nil { // the lease is left to expire
		t.Fatal(err)
	}
	for i := range 20 {
		if _, err := client.Put(ctx, "k", []byte(strconv.Itoa(i))); err != nil {
			t.Fatal(err)
		}
	}
	leader := 0
	for _, err := range client.Watch(ctx, "k", sdk.WithRev(2)) {
		if err != nil {
			t.Fatal(err)
		}
		for i := range 3 { // scrape each member while the watch is still open
			if scrape(i)["etcd_server_is_leader"] == 1 {
				leader = i
			}
		}
		break
	}
	if err := client.Compact(ctx, 2); err != nil {
		t.Fatal(err)
	}
	for seen["etcd_debugging_server_lease_expired_total"] == 0 && ctx.Err() == nil {
		scrape(leader)
	}

	// Stop the followers so that writes to the leader fail.
	for i := range 3 {
		if i != leader {
			c.Kill(i)
		}
	}
	alone := c.Open(sdk.Config{Endpoints: c.Endpoints()[leader : leader+1]})
	if _, err := alone.Put(ctx, "k", []byte("v")); err == nil {
		t.Error("a member accepted a write without a quorum")
	}
	var still []string
	for moving := false; !moving && ctx.Err() == nil; {
		scrape(leader)
		still = slices.DeleteFunc(slices.Clone(wanted), func(name string) bool {
			_, exists := seen[name]
			return seen[name] > 0 || exists && slices.Contains(mayStayZero, name)
		})
		moving = len(still) == 0
	}
	if len(still) > 0 {
		t.Errorf("metrics that are missing or always 0: %v", still)
	}
}

// metricsOf returns the names of the member metrics in a query.
func metricsOf(query string) []string {
	return regexp.MustCompile(`\b(?:etcd|muster|grpc_server|process)_[a-z_]+\b`).FindAllString(query, -1)
}

// metrics returns a member's metrics, summed over their labels.
func metrics(t *testing.T, endpoint string) map[string]float64 {
	t.Helper()
	resp, err := http.Get(endpoint + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	sums := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		name := line[:strings.IndexAny(line, "{ ")]
		value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
		if err != nil {
			t.Fatal(err)
		}
		sums[name] += value
	}
	return sums
}
