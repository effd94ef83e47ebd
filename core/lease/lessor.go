package lease

import (
	"cmp"
	"container/heap"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
)

// Errors from Renew after which the caller should retry.
var (
	// ErrExpiring means that the lease's expiry is being committed. Wait for the outcome, then call
	// Renew again with the time at which the renewal was first received.
	ErrExpiring = errors.New("lease is expiring")
	// ErrCheckpointed means that a checkpoint of the lease's remaining time is committed or
	// pending. After a leader change, that checkpoint would shorten the renewed lease. Clear it by
	// committing a checkpoint of 0, then retry with the time at which the renewal was received.
	ErrCheckpointed = errors.New("lease cannot be renewed until its checkpointed remaining TTL is cleared")
	// ErrSuspect means that the lease is suspect: it has expired, but is kept because many leases
	// expired at once (see Breaker). Commit a command that clears the suspect state, then retry
	// with the time at which the renewal was received.
	ErrSuspect = errors.New("lease has expired, but its revocation is delayed")
	// ErrNotLeading means that this lessor's member is not the leader (see Lessor.Promote).
	ErrNotLeading = errors.New("only the leader tracks lease expiry")
)

// Config configures a Lessor. The zero value is valid.
type Config struct {
	// ExpiryRate is the maximum number of leases that a new leader schedules to expire in any one
	// second. The deadlines of further leases are postponed, so that expiries do not overload a
	// cluster after a long outage. 0 means 750.
	ExpiryRate int
	// CheckpointInterval is how often the remaining time of a lease is recorded. Only leases with a
	// TTL longer than the interval are recorded. 0 means 5 minutes; negative means never. Without
	// these records, each new leader would restart long leases with their full TTL.
	CheckpointInterval time.Duration
	// Kept returns how much longer an expired lease that is suspect (see Breaker) may be kept. Its
	// argument is the Unix time in Lease.Suspect. If Kept is nil, suspect leases expire
	// immediately.
	Kept func(until int64) time.Duration
}

const (
	defaultExpiryRate         = 750
	defaultCheckpointInterval = 5 * time.Minute
)

// A Lessor tracks the deadlines of all leases on the leader. Times are durations since an arbitrary
// origin, on a monotonic clock that the caller may pause.
//
// Postponing a deadline does not update the heap. Instead, an outdated item is rescheduled when it
// reaches the top of the heap. A renewal, by far the most frequent operation, is therefore one map
// access.
//
// A new leader may find millions of leases. It loads them in batches, and loads a single lease
// early if a request needs it. A lease's TTL does not start until the lease is loaded.
type Lessor struct {
	cfg    Config
	term   uint64 // 0 if not leading
	leases map[int64]leaseState
	due    dueHeap
	checks dueHeap // next checkpoint times
	timers int     // number of leases that are timers

	table      func() *TableView // returns the most recently applied leases
	extend     time.Duration     // extra time that a new leader adds to each lease's TTL
	loading    bool              // some leases have not been loaded yet
	nextToLoad int64             // ID of the next lease to load
	spread     spread            // staggers the deadlines of loaded leases

	elections elections
}

// leaseState is the Lessor's state for one lease.
type leaseState struct {
	ttl           int64         // seconds
	deadline      time.Duration // earliest time of expiry
	checkpointAt  time.Duration // time of the next checkpoint, or 0 for never
	expiring      bool          // an expiry is pending
	checkpointed  bool          // the replicated table holds a remaining time
	checkpointing bool          // a checkpoint is pending
	suspect       bool          // the lease has expired, but is kept until its deadline
	renewed       bool          // this leader has granted or renewed the lease
	timer         bool          // see timer.go
	hurried       bool          // see elections.go
}

// NewLessor returns a lessor that isn't leading.
func NewLessor(cfg Config) *Lessor {
	if cfg.ExpiryRate <= 0 {
		cfg.ExpiryRate = defaultExpiryRate
	}
	cfg.CheckpointInterval = cmp.Or(cfg.CheckpointInterval, defaultCheckpointInterval)
	return &Lessor{cfg: cfg, leases: make(map[int64]leaseState)}
}

// Term returns the term in which the lessor was promoted, or 0 if it is not leading. Expiry
// commands carry it.
func (l *Lessor) Term() uint64 { return l.term }

// Len returns the number of leases being tracked.
func (l *Lessor) Len() int { return len(l.leases) }

// Promote activates the lessor when its member becomes the leader in the given term. The function
// table must return a view that reflects all log entries up to the first entry of that term.
//
// The new leader does not know which renewals its predecessor acknowledged. Every lease therefore
// restarts with its full TTL, or with its checkpointed remaining time if it has one. In both cases
// the duration "extend" is added, except to timers and after a short term; see elections.go. It should
// be the election timeout.
func (l *Lessor) Promote(now time.Duration, term uint64, table func() *TableView, extend time.Duration) {
	l.Demote()
	l.term, l.table, l.extend = term, table, extend
	l.elections.credit = min(max(now-l.elections.recorded, 0), time.Second)
	l.loading, l.nextToLoad, l.spread = true, 0, newSpread(l.cfg.ExpiryRate)
	l.LoadBatch(now)
}

// loadBatchSize is the number of leases that one call of LoadBatch visits. That takes a few
// milliseconds.
const loadBatchSize = 10_000

// LoadBatch loads the next batch of the leases that existed when Promote was called. The caller
// must call it periodically, because a lease cannot expire until it is loaded.
func (l *Lessor) LoadBatch(now time.Duration) {
	if !l.loading {
		return
	}
	n := 0
	l.table().leases.Ascend(Lease{ID: l.nextToLoad}, func(le Lease) bool {
		if n++; n > loadBatchSize {
			l.nextToLoad = le.ID
			return false
		}
		if _, known := l.leases[le.ID]; !known {
			l.load(le, now)
		}
		return true
	})
	if n <= loadBatchSize {
		l.loading, l.spread = false, spread{}
	}
}

// lookup returns the state of a lease, loading it first if necessary.
func (l *Lessor) lookup(id int64, now time.Duration) (leaseState, bool) {
	c, ok := l.leases[id]
	if ok || !l.loading {
		return c, ok
	}
	le, ok := l.table().Lookup(id)
	if !ok {
		return leaseState{}, false
	}
	return l.load(le, now), true
}

// load starts tracking a lease that already existed when this member became the leader.
func (l *Lessor) load(le Lease, now time.Duration) leaseState {
	deadline, timer := now+le.initialTTL(), l.table().isTimer(le.ID)
	if timer {
		l.timers++
	}
	hurried := l.mustHurry(le)
	if hurried && le.Remaining > 0 {
		deadline -= l.elections.credit
	} else if !timer {
		deadline += l.extend
	}
	if simbug.On(simbug.NoExtension) {
		deadline = now + le.initialTTL()/2
	}
	if le.Suspect != 0 { // a suspect lease has already expired, so its TTL does not restart
		deadline = now + l.gracePeriod(le.ID, le.Suspect)
	}
	c := leaseState{
		ttl: le.TTL, deadline: l.spread.place(deadline),
		checkpointed: le.Remaining > 0, suspect: le.Suspect != 0, timer: timer, hurried: hurried,
	}
	l.add(le.ID, c, now)
	return c
}

func (l *Lessor) add(id int64, c leaseState, now time.Duration) {
	l.scheduleCheckpoint(id, c, now)
	heap.Push(&l.due, heapItem{at: c.deadline, id: id})
}

// initialTTL returns the checkpointed remaining time if there is one, or else the full TTL.
func (le Lease) initialTTL() time.Duration {
	if le.Remaining > 0 && le.Remaining < le.TTL {
		return seconds(le.Remaining)
	}
	return seconds(le.TTL)
}

// Demote stops leading and forgets all deadlines.
func (l *Lessor) Demote() {
	l.term, l.leases = 0, make(map[int64]leaseState)
	l.due, l.checks, l.timers, l.loading = nil, nil, 0, false
}

// Granted records that a lease's grant was applied.
func (l *Lessor) Granted(id, ttl int64, now time.Duration) {
	if l.term == 0 {
		return
	}
	c := leaseState{ttl: ttl, deadline: now + seconds(ttl), renewed: true}
	if simbug.On(simbug.ExpireLate) {
		c.deadline += 20 * time.Second
	}
	l.add(id, c, now)
}

// Revoked records that a lease's revocation or expiry was applied. The lease's heap items are
// dropped later: when they reach the top of the heap, or when most items are stale.
func (l *Lessor) Revoked(id int64) {
	if l.leases[id].timer {
		l.timers--
	}
	delete(l.leases, id)
	l.due.sweep(l.leases)
	if len(l.checks) >= 2*len(l.leases)+64 {
		l.checks = slices.DeleteFunc(l.checks, func(d heapItem) bool { return l.leases[d.id].checkpointAt != d.at })
		heap.Init(&l.checks)
	}
}

// Checkpointed records that a checkpoint of a lease's remaining seconds was applied.
func (l *Lessor) Checkpointed(id, remaining int64) {
	if c, ok := l.leases[id]; ok {
		if remaining > 0 {
			c.checkpointing = false
		}
		c.checkpointed = remaining > 0
		l.leases[id] = c
	}
}

// Renew restarts the lease's TTL from the time now and returns the TTL in seconds. Between
// receiving the request and calling Renew, the caller must confirm that the lessor's term is still
// current.
func (l *Lessor) Renew(id int64, now time.Duration) (ttl int64, err error) {
	if l.term == 0 {
		return 0, ErrNotLeading
	}
	c, ok := l.lookup(id, now)
	if simbug.On(simbug.RenewSuspect) && c.suspect && !c.expiring && !c.checkpointed && !c.checkpointing {
		return l.prolong(id, c, now), nil
	}
	if simbug.On(simbug.RenewKeepsNote) && ok && !c.expiring && !c.suspect {
		return l.prolong(id, c, now), nil
	}
	switch {
	case !ok:
		return 0, fmt.Errorf("%w: %016x", ErrNotFound, id)
	case c.expiring:
		return 0, fmt.Errorf("%w: %016x", ErrExpiring, id)
	case c.suspect:
		return 0, fmt.Errorf("%w: %016x", ErrSuspect, id)
	case c.checkpointed || c.checkpointing:
		return 0, fmt.Errorf("%w: %016x", ErrCheckpointed, id)
	}
	return l.prolong(id, c, now), nil
}

// prolong restarts a lease's TTL from the time now. If the lease already has a later deadline, as
// it may after a leader change, that deadline is kept.
func (l *Lessor) prolong(id int64, c leaseState, now time.Duration) (ttl int64) {
	c.deadline, c.renewed, c.hurried = max(c.deadline, now+seconds(c.ttl)), true, false
	l.leases[id] = c
	return c.ttl
}

// Expired returns up to max leases whose deadline has passed, earliest first, and marks them as
// expiring until Revoked or ExpiryDone is called.
func (l *Lessor) Expired(now time.Duration, max int) []int64 {
	var ids []int64
	for len(ids) < max && len(l.due) > 0 && l.due[0].at <= now {
		d := l.due[0]
		c, ok := l.leases[d.id]
		switch {
		case !ok || c.expiring:
			heap.Pop(&l.due)
		case c.deadline > d.at:
			l.due[0].at = c.deadline
			heap.Fix(&l.due, 0)
		default:
			heap.Pop(&l.due)
			c.expiring = true
			l.leases[d.id] = c
			ids = append(ids, d.id)
		}
	}
	return ids
}

// ExpiryDone records that the proposal to expire the lease has failed. If the lease still exists,
// it can be renewed, or returned by Expired again immediately.
func (l *Lessor) ExpiryDone(id int64) {
	c, ok := l.leases[id]
	if !ok || !c.expiring {
		return
	}
	c.expiring = false
	l.leases[id] = c
	heap.Push(&l.due, heapItem{at: c.deadline, id: id})
}

// Remaining returns the minimum remaining lifetime of a lease, which is 0 if it may expire at any
// moment, and reports whether the lease exists.
func (l *Lessor) Remaining(id int64, now time.Duration) (time.Duration, bool) {
	c, ok := l.lookup(id, now)
	if !ok {
		return 0, false
	}
	if c.suspect {
		return 0, true
	}
	return max(c.deadline-now, 0), true
}

// NextDeadline returns when to call Expired next, which is no later than the earliest deadline. It
// returns false if there are no deadlines.
func (l *Lessor) NextDeadline() (time.Duration, bool) {
	if len(l.due) == 0 {
		return 0, false
	}
	return l.due[0].at, true
}

// A spread postpones lease deadlines so that no more than s.rate of them fall in any one second.
type spread struct {
	rate      int
	perSecond map[int64]int   // number of deadlines in each second
	full      map[int64]int64 // maps a second that has no room left to the next second to try
}

func newSpread(rate int) spread {
	return spread{rate: rate, perSecond: make(map[int64]int), full: make(map[int64]int64)}
}

func (s *spread) place(deadline time.Duration) time.Duration {
	second := int64(deadline / time.Second)
	free := s.firstFree(second)
	if s.perSecond[free]++; s.perSecond[free] >= s.rate {
		s.full[free] = free + 1
	}
	return deadline + time.Duration(free-second)*time.Second
}

// firstFree returns the earliest second, from the given one onwards, that has room for another
// deadline. It updates s.full so that later calls skip the seconds without room in one step.
func (s *spread) firstFree(at int64) int64 {
	free := at
	for next, ok := s.full[free]; ok; next, ok = s.full[free] {
		free = next
	}
	for at != free {
		next := s.full[at]
		s.full[at] = free
		at = next
	}
	return free
}

func seconds(n int64) time.Duration {
	if n > MaxTTL {
		n = MaxTTL
	}
	return time.Duration(n) * time.Second
}

// A heapItem is a time at which a lease is due. A lease can have several items, for example if its
// ID was revoked and granted again; the earliest one counts.
type heapItem struct {
	at time.Duration
	id int64
}

// dueHeap orders items by time, then by ID, so that the order is deterministic.
type dueHeap []heapItem

func (h dueHeap) Len() int { return len(h) }
func (h dueHeap) Less(i, j int) bool {
	if h[i].at != h[j].at {
		return h[i].at < h[j].at
	}
	return h[i].id < h[j].id
}
func (h dueHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *dueHeap) Push(x any)   { *h = append(*h, x.(heapItem)) }
func (h *dueHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	*h = old[:len(old)-1]
	return x
}

// sweep removes stale items from the heap once they are in the majority. It keeps only the earliest
// item of each lease that still exists.
func (h *dueHeap) sweep(leases map[int64]leaseState) {
	if len(*h) < 2*len(leases)+64 {
		return
	}
	// Maps a lease ID to the index of its item in the slice kept.
	first := make(map[int64]int, len(leases))
	kept := (*h)[:0]
	for _, d := range *h {
		if _, ok := leases[d.id]; !ok {
			continue
		}
		if i, ok := first[d.id]; ok {
			kept[i].at = min(kept[i].at, d.at)
			continue
		}
		first[d.id] = len(kept)
		kept = append(kept, d)
	}
	*h = kept
	heap.Init(h)
}
