package doctor

import (
	"math"
	"slices"
	"sort"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/limit/budget"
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
	// etcd does not report the size of its history.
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

// VolumeAdvice advises a larger volume for the members whose volume leaves "auto" little room for
// history. Nothing is broken then, but a deletion can be undone only briefly.
func (e *Exam) VolumeAdvice() []Trouble {
	if !slices.Equal(e.Retentions(), []string{"auto"}) {
		return nil
	}

	var names []string
	var live, needed int64
	room := int64(math.MaxInt64)
	for _, m := range e.measured() {
		_, size, _ := e.storeSizes(m)
		capacity, quota := m.Vitals.VolumeCapacity, m.Status.GetDbSizeQuota()
		if fills(size, capacity) && (quota < 0 || quota > capacity) {
			names, live, room = append(names, m.name()), max(live, size), min(room, capacity)
			needed = max(needed, volumeFor(size, m.Vitals.MemoryLimit))
		}
	}
	if len(names) == 0 {
		return nil
	}

	args := []any{
		"members", e.joinNames(names), "live", phrase.BinaryBytes(live), "room", phrase.BinaryBytes(room),
		"needed", phrase.BinaryBytes(needed),
	}
	return []Trouble{{phrase.New("advice.small_volume", args...), phrase.New("remedy.small_volume", args...)}}
}

// volumeFor returns a round size of volume that has room for as much history as live data.
func volumeFor(live, memory int64) int64 {
	const step, maxSteps = 1 << 30, 1 << 20
	return step * int64(sort.Search(maxSteps, func(i int) bool {
		return budget.VolumeCapacity(int64(i)*step, node.LogInterval(memory)) >= 2*live
	}))
}
