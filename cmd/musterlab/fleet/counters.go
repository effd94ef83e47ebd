package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Counters that members export.
const (
	requestsMetric = "grpc_server_msg_received_total"
	callsMetric    = "grpc_server_started_total"
	sentMetric     = "etcd_network_client_grpc_sent_bytes_total"
	receivedMetric = "etcd_network_client_grpc_received_bytes_total"
)

// counters maps the names and labels of metrics to their values.
type counters map[string]float64

func parseCounters(text string) counters {
	c := counters{}
	for line := range strings.Lines(text) {
		i := strings.LastIndexByte(line, ' ')
		if value, err := strconv.ParseFloat(strings.TrimSpace(line[i+1:]), 64); i > 0 && err == nil && line[0] != '#' {
			c[line[:i]] = value
		}
	}
	return c
}

func metricName(key string) string {
	name, _, _ := strings.Cut(key, "{")
	return name
}

// addTotals adds the values of o that only ever rise.
func (c counters) addTotals(o counters) {
	for key, value := range o {
		if strings.HasSuffix(metricName(key), "_total") {
			c[key] += value
		}
	}
}

func (c counters) minus(before counters) counters {
	difference := counters{}
	for key, value := range c {
		difference[key] = value - before[key]
	}
	return difference
}

// sum adds a metric's values for all labels.
func (c counters) sum(name string) (sum float64) {
	for key, value := range c {
		if metricName(key) == name {
			sum += value
		}
	}
	return sum
}

// byMethod adds a metric's values for each gRPC method.
func (c counters) byMethod(name string) map[string]float64 {
	sums := map[string]float64{}
	for key, value := range c {
		if _, rest, ok := strings.Cut(key, `grpc_method="`); ok && value != 0 && metricName(key) == name {
			method, _, _ := strings.Cut(rest, `"`)
			sums[method] += value
		}
	}
	return sums
}

// describeRequests lists the most frequent requests, with their numbers divided by per.
func (c counters) describeRequests(per float64) string {
	sums := c.byMethod(requestsMetric)
	maps.DeleteFunc(sums, func(_ string, n float64) bool { return n <= 0 })
	methods := slices.SortedFunc(maps.Keys(sums), func(a, b string) int { return cmp.Or(cmp.Compare(sums[b], sums[a]), cmp.Compare(a, b)) })
	var parts []string
	for _, method := range methods[:min(len(methods), 7)] {
		parts = append(parts, fmt.Sprintf("%s %s", method, number(sums[method]/per)))
	}
	return strings.Join(parts, ", ")
}

// listings returns the number of large prefixes and complete topics that the members have sent.
func (c counters) listings() float64 {
	return c.byMethod(callsMetric)["RangeStream"] + c[`muster_follow_updates_total{kind="complete"}`]
}

// hashes returns the number of passwords that the members have hashed.
func (c counters) hashes() float64 { return c.sum("muster_server_password_hashes_total") }
