package doctor

import (
	"math"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/app/inspect/phrase"
)

// Warning thresholds, as fractions of the quota.
const (
	nearQuota = 0.8
	// halfQuota is the warning threshold for a cluster that never compacts its history. It is lower
	// because such a store can only grow.
	halfQuota = 0.5
)

// Retentions returns the distinct values of --auto-compaction-retention that the members report,
// sorted. Only the leader's value applies, but any member may become leader.
func (e *Exam) Retentions() []string {
	var all []string
	for _, m := range e.measured() {
		if m.Vitals.Retention != "" {
			all = append(all, m.Vitals.Retention)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// hasAlarm reports whether any member reports the alarm.
func (e *Exam) hasAlarm(alarm pb.AlarmType) bool {
	return slices.ContainsFunc(e.Members, func(m *Member) bool {
		return slices.ContainsFunc(m.Status.GetErrors(), func(s string) bool { return strings.Contains(s, alarm.String()) })
	})
}

// fullest returns the member that uses the largest share of its quota, and that share. It returns
// nil if no member has a quota.
func (e *Exam) fullest() (fullest *Member, share float64) {
	for _, m := range e.Members {
		if quota := m.Status.GetDbSizeQuota(); quota > 0 {
			if s := float64(m.Status.GetDbSizeInUse()) / float64(quota); fullest == nil || s > share {
				fullest, share = m, s
			}
		}
	}
	return fullest, share
}

// checkSpace reports a store that is full or nearly full, and whether live data or history is the
// cause.
func (e *Exam) checkSpace(add report) {
	retentions := e.Retentions()
	auto := slices.Equal(retentions, []string{"auto"})
	switch full := e.hasAlarm(pb.AlarmType_NOSPACE); {
	case full && auto:
		add("no_space_auto")
	case full:
		add("no_space")
	}
	m, share := e.fullest()
	if m == nil {
		return
	}
	used, quota := m.Status.GetDbSizeInUse(), m.Status.GetDbSizeQuota()
	args := []any{"percent", int(math.Round(100 * share)), "quota", phrase.Bytes(quota)}
	// A member that runs an earlier release does not report the size of its history.
	if m.Vitals == nil || m.Vitals.Retention == "" {
		if share >= nearQuota {
			add("quota", args...)
		}
		return
	}
	history := min(m.Vitals.History, used)
	live := used - history
	args = append(args, "live", phrase.Bytes(live), "history", phrase.Bytes(history), "retention", strings.Join(retentions, ", "))
	switch {
	case float64(live)/float64(quota) >= nearQuota:
		add("quota_live", args...)
	case auto: // no warning: the leader compacts before the store is full
	case share >= nearQuota, share >= halfQuota && history > live && slices.Contains(retentions, "0"):
		add("quota_history", args...)
	default:
		e.checkUncompacted(add)
	}
}
