package lease

import (
	"container/heap"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/simbug"
)

// The answers of Renew that are not final.
var (
	// ErrExpiring means that the lease's expiry is on its way through the log: wait
	// for its outcome, then ask again with the same time of receipt.
	ErrExpiring = errors.New("lease is expiring")
	// ErrCheckpointed means that a checkpoint of the lease's remaining time stands, or
	// is on its way through the log. It would shorten the renewed lease after a change
	// of leader, so it has to go first: commit a checkpoint of 0, then ask again with
	// the same time of receipt.
	ErrCheckpointed = errors.New("lease has a checkpointed remaining time")
	// ErrSuspect means that the lease has run out and is kept all the same. Commit the end of
	// the suspicion, then ask again with the same time of receipt.
	ErrSuspect = errors.New("lease is suspect")
	// ErrNotLeading means that this lessor is not promoted.
	ErrNotLeading = errors.New("not the leader's lessor")
)

// Config tunes a Lessor. The zero value works.
type Config struct {
	// ExpiryRate is how many leases may run out in one second after a promotion
	// before the rest is put off, so that a cluster that was away for long isn't
	// buried in expiries. 0 means 750.
	ExpiryRate int
	// CheckpointInterval is how often the remaining time of a lease that has longer
	// than this to live is written down. 0 means 5 minutes; negative means never.
	CheckpointInterval time.Duration
	// Kept says how much longer a suspect lease may be kept, by its Suspect. nil: no longer.
	Kept func(until int64) time.Duration
}

const (
	defaultExpiryRate         = 750
	defaultCheckpointInterval = 5 * time.Minute
)

// Lessor is the leader's soft clock over all leases. Times are durations since an
// origin of the caller's choice, on a monotonic clock that the caller may stop.
//
// A deadline that moves later leaves the lease's place in the heap alone; when
// the place comes up too early it is put back where it belongs. So renewing,
// by far the most frequent thing, is one map access.
//
// A new leader may find millions of leases. It takes them in a run at a time, and one
// whose turn has not come when it is asked for: until then it has its whole time.
type Lessor struct {
	cfg    Config
	term   uint64 // 0: not leading
	leases map[int64]clock
	due    dueHeap
	checks dueHeap // next checkpoint times

	table  func() *TableView // the leases as of what was applied last
	extend time.Duration     // what Promote adds to each lease's time
	taking bool              // not all of them have been taken in:
	next   int64             // those from this id on
	spread spread            // of their deadlines
}

// clock is what a Lessor knows of one lease.
type clock struct {
	ttl       int64         // seconds
	deadline  time.Duration // the lease may be expired from here on
	look      time.Duration // when its remaining time is due to be written down; 0: never
	expiring  bool          // its expiry was handed out and is undecided
	recorded  bool          // the replicated table holds a remaining time
	recording bool          // a checkpoint of it was handed out and is undecided
	suspect   bool          // it ran out and is kept; the deadline is when that ends
}

// NewLessor returns a lessor that isn't leading.
func NewLessor(cfg Config) *Lessor {
	if cfg.ExpiryRate <= 0 {
		cfg.ExpiryRate = defaultExpiryRate
	}
	if cfg.CheckpointInterval == 0 {
		cfg.CheckpointInterval = defaultCheckpointInterval
	}
	return &Lessor{cfg: cfg, leases: make(map[int64]clock)}
}

// Term is the term in which this lessor leads, 0 if it doesn't. It goes into
// the expiries it causes.
func (l *Lessor) Term() uint64 { return l.term }

// Len is the number of leases it watches over.
func (l *Lessor) Len() int { return len(l.leases) }

// Promote starts leading in term with the leases that table gives: all that was applied
// up to the term's first entry, and perhaps later. Every lease gets its whole TTL again (or
// what a checkpoint says was left of it) plus extend, which should be the election time-out:
// renewals that the former leader answered are unknown here.
func (l *Lessor) Promote(now time.Duration, term uint64, table func() *TableView, extend time.Duration) {
	l.Demote()
	l.term, l.table, l.extend = term, table, extend
	l.taking, l.next, l.spread = true, 0, newSpread(l.cfg.ExpiryRate)
	l.TakeIn(now)
}

// takenIn is how many leases TakeIn looks at: a few milliseconds' worth.
const takenIn = 10_000

// TakeIn goes on with the leases that a promotion found. It is to be called from time to
// time: none of them expires before its turn.
func (l *Lessor) TakeIn(now time.Duration) {
	if !l.taking {
		return
	}
	n := 0
	l.table().leases.Ascend(Lease{ID: l.next}, func(le Lease) bool {
		if n++; n > takenIn {
			l.next = le.ID
			return false
		}
		if _, known := l.leases[le.ID]; !known {
			l.begin(le, now)
		}
		return true
	})
	if n <= takenIn {
		l.taking, l.spread = false, spread{}
	}
}

// lookup finds a lease's clock, and starts it if the lease's turn has not come.
func (l *Lessor) lookup(id int64, now time.Duration) (clock, bool) {
	c, ok := l.leases[id]
	if ok || !l.taking {
		return c, ok
	}
	le, ok := l.table().Lookup(id)
	if !ok {
		return clock{}, false
	}
	return l.begin(le, now), true
}

// begin starts the clock of a lease that a promotion found.
func (l *Lessor) begin(le Lease, now time.Duration) clock {
	deadline := now + le.left() + l.extend
	if simbug.On(simbug.NoExtension) {
		deadline = now + le.left()/2
	}
	if le.Suspect != 0 { // nobody was promised its time again
		deadline = now + l.kept(le.ID, le.Suspect)
	}
	c := clock{ttl: le.TTL, deadline: l.spread.place(deadline), recorded: le.Remaining > 0, suspect: le.Suspect != 0}
	l.add(le.ID, c, now)
	return c
}

func (l *Lessor) add(id int64, c clock, now time.Duration) {
	if c.look = l.nextCheckpoint(c, now); c.look != 0 {
		heap.Push(&l.checks, due{at: c.look, id: id})
	}
	l.leases[id] = c
	heap.Push(&l.due, due{at: c.deadline, id: id})
}

// left is how long a lease lives when nothing else is known of it.
func (le Lease) left() time.Duration {
	if le.Remaining > 0 && le.Remaining < le.TTL {
		return seconds(le.Remaining)
	}
	return seconds(le.TTL)
}

// Demote stops leading and forgets all deadlines.
func (l *Lessor) Demote() {
	l.term, l.leases = 0, make(map[int64]clock)
	l.due, l.checks, l.taking = nil, nil, false
}

// Granted notes a lease whose grant was applied.
func (l *Lessor) Granted(id, ttl int64, now time.Duration) {
	if l.term == 0 {
		return
	}
	c := clock{ttl: ttl, deadline: now + seconds(ttl)}
	if simbug.On(simbug.ExpireLate) {
		c.deadline += 20 * time.Second
	}
	l.add(id, c, now)
}

// Revoked notes a lease whose revocation or expiry was applied. Its place in the
// heaps goes when it comes up, or when such places are in the majority.
func (l *Lessor) Revoked(id int64) {
	delete(l.leases, id)
	l.due.sweep(l.leases)
	if len(l.checks) >= 2*len(l.leases)+64 {
		l.checks = slices.DeleteFunc(l.checks, func(d due) bool { return l.leases[d.id].look != d.at })
		heap.Init(&l.checks)
	}
}

// Checkpointed notes an applied checkpoint of a lease's remaining seconds.
func (l *Lessor) Checkpointed(id, remaining int64) {
	if c, ok := l.leases[id]; ok {
		if remaining > 0 {
			c.recording = false
		}
		c.recorded = remaining > 0
		l.leases[id] = c
	}
}

// Renew gives the lease its whole TTL again, counted from now, and returns that TTL in
// seconds. The caller has made sure, after receiving the request, that this lessor's
// term is still the current one.
func (l *Lessor) Renew(id int64, now time.Duration) (ttl int64, err error) {
	if l.term == 0 {
		return 0, ErrNotLeading
	}
	c, ok := l.lookup(id, now)
	if simbug.On(simbug.RenewSuspect) && c.suspect && !c.expiring && !c.recorded && !c.recording {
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
	case c.recorded || c.recording:
		return 0, fmt.Errorf("%w: %016x", ErrCheckpointed, id)
	}
	return l.prolong(id, c, now), nil
}

// prolong gives a lease its full TTL from now on. A later deadline, which a promotion may have set, stays.
func (l *Lessor) prolong(id int64, c clock, now time.Duration) (ttl int64) {
	if d := now + seconds(c.ttl); d > c.deadline {
		c.deadline = d
		l.leases[id] = c
	}
	return c.ttl
}

// Expired hands out up to max leases whose deadline has passed, earliest first,
// and marks them expiring. Each stays so until Revoked or ExpiryDone.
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

// ExpiryDone notes that the proposal to expire the lease came to nothing. If the
// lease is still there it may be renewed again, or be handed out again at once.
func (l *Lessor) ExpiryDone(id int64) {
	c, ok := l.leases[id]
	if !ok || !c.expiring {
		return
	}
	c.expiring = false
	l.leases[id] = c
	heap.Push(&l.due, due{at: c.deadline, id: id})
}

// Remaining is how long the lease has at least to live; 0 if it may expire at
// any moment. The second result says whether there is such a lease.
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

// NextDeadline is when Expired should be asked next: not later than the first
// deadline, perhaps earlier. False means that there is nothing to wait for.
func (l *Lessor) NextDeadline() (time.Duration, bool) {
	if len(l.due) == 0 {
		return 0, false
	}
	return l.due[0].at, true
}

// spread puts deadlines off so that no second has more than rate of them.
type spread struct {
	rate      int
	perSecond map[int64]int   // deadlines by second
	full      map[int64]int64 // a full second → where to look next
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

// firstFree finds the first second from at on that isn't full, and shortens the
// way for those who ask after it.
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

// due is a place in a heap. A lease may have more than one (a lease revoked and
// granted again under the same id); the one that comes up first decides.
type due struct {
	at time.Duration
	id int64
}

// dueHeap orders places by time, then id, so that equal inputs give equal output.
type dueHeap []due

func (h dueHeap) Len() int { return len(h) }
func (h dueHeap) Less(i, j int) bool {
	if h[i].at != h[j].at {
		return h[i].at < h[j].at
	}
	return h[i].id < h[j].id
}
func (h dueHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *dueHeap) Push(x any)   { *h = append(*h, x.(due)) }
func (h *dueHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	*h = old[:len(old)-1]
	return x
}

// sweep reduces the heap to the first place of each lease that is still there,
// once the others are in the majority.
func (h *dueHeap) sweep(leases map[int64]clock) {
	if len(*h) < 2*len(leases)+64 {
		return
	}
	first := make(map[int64]int, len(leases)) // id → index in kept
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
