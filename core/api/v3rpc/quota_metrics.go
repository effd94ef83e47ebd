package v3rpc

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/machine"
)

// quotaCollector reports the usage and the limits of prefix quotas. It exports no metric for a
// limit that is not set.
type quotaCollector struct {
	node                                       Node
	usedBytes, usedKeys, limitBytes, limitKeys *prometheus.Desc
}

func newQuotaCollector(n Node) *quotaCollector {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"prefix"}, nil)
	}
	return &quotaCollector{
		node:       n,
		usedBytes:  desc("muster_quota_used_bytes", "Total size in bytes of the live keys and values under a prefix with a quota."),
		usedKeys:   desc("muster_quota_used_keys", "Number of live keys under a prefix with a quota."),
		limitBytes: desc("muster_quota_limit_bytes", "Maximum total size in bytes of the keys and values under a prefix. Absent if there is no such limit."),
		limitKeys:  desc("muster_quota_limit_keys", "Maximum number of keys under a prefix. Absent if there is no such limit."),
	}
}

// Describe implements prometheus.Collector.
func (c *quotaCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range [...]*prometheus.Desc{c.usedBytes, c.usedKeys, c.limitBytes, c.limitKeys} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *quotaCollector) Collect(ch chan<- prometheus.Metric) {
	for _, q := range c.node.View().Quotas {
		label := q.Prefix
		// Quote a prefix that is not valid UTF-8, because a label must be. Also quote a prefix that
		// starts with a quotation mark, so that two prefixes never get the same label.
		if !utf8.ValidString(label) || strings.HasPrefix(label, `"`) {
			label = strconv.Quote(label)
		}
		gauge := func(d *prometheus.Desc, n int64) {
			if n != machine.Unlimited {
				ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n), label)
			}
		}
		gauge(c.usedBytes, q.Used.Bytes)
		gauge(c.usedKeys, q.Used.Keys)
		gauge(c.limitBytes, q.Limit.Bytes)
		gauge(c.limitKeys, q.Limit.Keys)
	}
}
