package doctor

import (
	"fmt"
	"slices"
	"sort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/limit/budget"
)

// exceeds reports whether size is more than an eighth above a known capacity. The margin covers the
// reserve of a full store, and machines whose memory differs slightly.
func exceeds(size, capacity int64) bool { return capacity > 0 && size > capacity+capacity/8 }

// fills reports whether size is three quarters or more of a known limit.
func fills(size, limit int64) bool { return limit > 0 && size >= limit-limit/4 }

// memoryFor returns a round amount of memory that suits a store of the given size, and a process
// that already uses the given memory. Both have room to grow.
func memoryFor(store, used int64) string {
	const step, maxSteps = 256 << 20, 1 << 20
	steps := sort.Search(maxSteps, func(i int) bool {
		memory := int64(i) * step
		return memory > used+used/2 && !fills(store, budget.StoreCapacity(memory))
	})
	return phrase.BinaryBytes(int64(steps) * step)
}

// storeSizes returns the size of a measured member's store, of its live data, and of the part that
// is kept however full the store becomes.
func (e *Exam) storeSizes(m *Member) (used, live, kept int64) {
	used = m.Status.GetDbSizeInUse()
	live = max(0, used-m.Vitals.History)
	if slices.Equal(e.Retentions(), []string{"auto"}) {
		return used, live, live
	}
	return used, live, used
}

// smallest returns the member with the smallest known capacity, or nil if there is none.
func (e *Exam) smallest() (smallest *Member) {
	for _, m := range e.measured() {
		if c := m.Vitals.Capacity; c > 0 && (smallest == nil || c < smallest.Vitals.Capacity) {
			smallest = m
		}
	}
	return smallest
}

// unknownNeed is the memory to advise for a member whose limit could not be read.
const unknownNeed = "twice its current amount"

// MemoryFull returns the trouble of a member that has refused a request for lack of memory.
func MemoryFull(member string) Trouble {
	args := []any{"member", member, "needed", unknownNeed}
	return Trouble{phrase.New("trouble.memory_full", args...), newRemedy("memory_full", args)}
}

// checkMemory reports each member that refuses clients for lack of memory, that nears its memory, or
// that may not survive receiving its store from the leader.
func (e *Exam) checkMemory(add report) {
	for _, m := range e.Members {
		if m.RefusedForMemory && m.Vitals == nil {
			add("memory_full", "member", m.name(), "needed", unknownNeed)
		}
	}

	for _, m := range e.measured() {
		v := m.Vitals
		used, live, kept := e.storeSizes(m)
		if !v.MemoryFull && !fills(v.MemoryUsed, v.MemoryLimit) && !exceeds(kept, v.Capacity) {
			continue
		}

		room := budget.StoreCapacity(v.MemoryLimit)
		args := []any{
			"member", m.name(), "limit", phrase.BinaryBytes(v.MemoryLimit), "needed", memoryFor(kept, v.MemoryUsed),
		}
		switch storeFits := !exceeds(kept, room); {
		case storeFits && v.MemoryFull:
			add("memory_full", "member", m.name(), "needed", memoryFor(kept, max(v.MemoryUsed, v.MemoryLimit)))
			continue
		case storeFits:
			add("memory_clients", append(args, "used", phrase.BinaryBytes(v.MemoryUsed))...)
			continue
		}

		kind := "memory_history"
		if exceeds(live, room) {
			kind = "memory_live"
		}
		add(kind, append(args, "room", phrase.BinaryBytes(room),
			"live", phrase.BinaryBytes(live), "history", phrase.BinaryBytes(used-live))...)
	}
}

// checkUncompacted reports history that will outgrow the smallest member, until checkMemory takes
// over. It waits longer for a store that has been compacted, because a client such as Kubernetes' API
// server may do that regularly.
func (e *Exam) checkUncompacted(add report) {
	m := e.smallest()
	if m == nil || !slices.Contains(e.Retentions(), "0") {
		return
	}

	used, live, _ := e.storeSizes(m)
	history, capacity := used-live, m.Vitals.Capacity
	isLarge := fills(used, capacity) || (!m.Vitals.Compacted && used >= capacity/2)
	if history > live && isLarge && !exceeds(used, capacity) {
		add("uncompacted", "member", m.name(), "room", phrase.BinaryBytes(capacity),
			"live", phrase.BinaryBytes(live), "history", phrase.BinaryBytes(history))
	}
}

const setQuota = "--quota-backend-bytes %d on all members, and restart one member at a time."

// QuotaAdvice says how to match the quota to the members' memory. It returns empty strings if there
// is nothing to do. The quota is the operator's choice, so a mismatch is not a trouble.
func (e *Exam) QuotaAdvice() (state, remedy string) {
	m := e.smallest()
	if m == nil {
		return "", ""
	}

	quota := m.Status.GetDbSizeQuota()
	used, _, kept := e.storeSizes(m)
	full := e.hasAlarm(pb.AlarmType_NOSPACE) && used > quota/2 // the alarm can also be raised manually
	switch {
	case exceeds(quota, m.Vitals.Capacity):
		return e.adviseSmallerQuota(m)
	case full, fills(kept, quota):
		return e.adviseLargerQuota(quota, used)
	}
	return "", ""
}

// adviseSmallerQuota names a quota that fits m, unless the live data would fill that quota.
func (e *Exam) adviseSmallerQuota(m *Member) (state, remedy string) {
	capacity := m.Vitals.Capacity
	state = fmt.Sprintf("The quota of %s is too large for the memory of %s, which has room for a store of %s.",
		phrase.BinaryBytes(m.Status.GetDbSizeQuota()), m.name(), phrase.BinaryBytes(capacity))

	switch _, live, kept := e.storeSizes(m); {
	case fills(live, capacity):
		return state, fmt.Sprintf("The live data is too large for such a quota. Give each member at least %s "+
			"of memory, or delete keys. Then run this command again.", memoryFor(kept, m.Vitals.MemoryUsed))
	case fills(kept, capacity):
		return state, fmt.Sprintf("First discard the history with `muster ctl compaction %d`. Then set "+setQuota,
			m.Status.GetHeader().GetRevision(), capacity)
	}
	return state, fmt.Sprintf("To refuse writes before the memory runs out, set "+setQuota, capacity)
}

// adviseLargerQuota names a larger quota only if every member is known to have room for it.
func (e *Exam) adviseLargerQuota(quota, used int64) (state, remedy string) {
	// A large machine alone is no reason for a huge store, which is slow to load and to back up.
	const usualQuota = 2 << 30
	size := max(quota, used)
	larger := max(usualQuota, 2*size)
	state = fmt.Sprintf("The quota of %s is mostly used", phrase.BinaryBytes(quota))

	known := 0
	for _, m := range e.measured() {
		v := m.Vitals
		if v.Capacity == 0 {
			continue
		}

		room := budget.StoreCapacity(v.MemoryLimit)
		if fills(size, room) || fills(v.MemoryUsed, v.MemoryLimit) {
			return fmt.Sprintf("%s, and %s has too little memory for a larger one.", state, m.name()),
				fmt.Sprintf("Before you raise the quota, give each member at least %s of memory, "+
					"and raise GOMEMLIMIT if it is set.", memoryFor(size, v.MemoryUsed))
		}
		larger = min(larger, room)
		known++
	}

	if known < len(e.Members) {
		return "", ""
	}
	return fmt.Sprintf("%s, although all members have the memory for %s.", state, phrase.BinaryBytes(larger)),
		fmt.Sprintf("To store more, set "+setQuota, larger)
}
