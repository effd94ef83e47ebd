package server

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	dto "github.com/prometheus/client_model/go"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/base/interval"
)

// visibleQuotas returns a function that reports whether "quota list" shows a prefix to the caller in
// ctx.
func (s *Server) visibleQuotas(ctx context.Context, v *machine.View) func(prefix string) bool {
	permit, err := s.rpc.Permit(ctx, v)
	isAuditor := err == nil && v.Auth.CheckAudit(access.From(ctx).User) == nil
	return func(prefix string) bool {
		return isAuditor || (err == nil && permit.ReadRange(interval.Prefix([]byte(prefix))) == nil)
	}
}

// hiddenQuota begins the label of a quota whose prefix the scraper may not learn. The quota's position
// in the whole list follows, which all members agree on. A hash would let the scraper test guesses.
const hiddenQuota = "(hidden "

// quotaMetrics returns the usage and the limits of all quotas, so that alerts work for any scraper.
// Prefixes are often the names of tenants, so it names only those that are visible.
func quotaMetrics(quotas []machine.PrefixQuota, visible func(prefix string) bool) []*dto.MetricFamily {
	usedBytes := ops.NewGauges("muster_quota_used_bytes",
		"Total size in bytes of the live keys and values under a prefix with a quota.", "prefix")
	usedKeys := ops.NewGauges("muster_quota_used_keys", "Number of live keys under a prefix with a quota.", "prefix")
	limitBytes := ops.NewGauges("muster_quota_limit_bytes",
		"Maximum total size in bytes of the keys and values under a prefix. Absent if there is no such limit.",
		"prefix")
	limitKeys := ops.NewGauges("muster_quota_limit_keys",
		"Maximum number of keys under a prefix. Absent if there is no such limit.", "prefix")

	for i, q := range quotas {
		label := hiddenQuota + strconv.Itoa(i+1) + ")"
		if visible(q.Prefix) {
			label = quotaLabel(q.Prefix)
		}
		add := func(g ops.Gauges, n int64) {
			if n != machine.Unlimited {
				g.AddFloat(float64(n), label)
			}
		}
		add(usedBytes, q.Used.Bytes)
		add(usedKeys, q.Used.Keys)
		add(limitBytes, q.Limit.Bytes)
		add(limitKeys, q.Limit.Keys)
	}

	all := []*dto.MetricFamily{limitBytes.Family, limitKeys.Family, usedBytes.Family, usedKeys.Family}
	return slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return len(f.GetMetric()) == 0 })
}

// quotaLabel quotes a prefix that is not valid UTF-8, because a label must be. It also quotes one that
// could be another quota's label.
func quotaLabel(prefix string) string {
	if !utf8.ValidString(prefix) || strings.HasPrefix(prefix, `"`) || strings.HasPrefix(prefix, hiddenQuota) {
		return strconv.Quote(prefix)
	}
	return prefix
}
