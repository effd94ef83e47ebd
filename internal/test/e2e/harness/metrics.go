package harness

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var receivedMessages = regexp.MustCompile(`(?m)^grpc_server_msg_received_total\{grpc_method="(\w+)".* (\S+)$`)

// RequestsByMethod returns how many unary calls and stream messages the members have received.
func RequestsByMethod(t *testing.T, metricsAddrs []string) map[string]float64 {
	counts := map[string]float64{}
	for _, addr := range metricsAddrs {
		for _, m := range receivedMessages.FindAllStringSubmatch(MustRequest(t, "", "GET", addr+"/metrics", ""), -1) {
			counts[m[1]] += Must[float64](t)(strconv.ParseFloat(m[2], 64))
		}
	}
	return counts
}

// Metric returns the value of one of a member's metrics.
func Metric(t *testing.T, m *Member, name string) float64 {
	t.Helper()
	_, after, _ := strings.Cut(Metrics(t, m), "\n"+name+" ")
	v, err := strconv.ParseFloat(FirstLine(after), 64)
	if err != nil {
		t.Fatalf("%s has no %s: %v", m.Name, name, err)
	}
	return v
}

// Metrics returns the text of a member's /metrics.
func Metrics(t *testing.T, m *Member) string {
	t.Helper()
	r, err := http.Get("http://" + m.Client + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	return string(Must[[]byte](t)(io.ReadAll(r.Body)))
}

// ExpiryMetric returns the name of the series that says when the certificate for use expires.
func ExpiryMetric(use string) string {
	return fmt.Sprintf("muster_certificate_expiry_timestamp_seconds{use=%q}", use)
}
