package budget

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// A grace period is how long a client may go without progress before it is aborted. The periods
// apply only while the budget is full.
const (
	// slowGrace is the grace period if memory is not needed urgently; see chooseVictims.
	slowGrace      = 8 * time.Second
	grace          = 2 * time.Second
	graceOverShare = 500 * time.Millisecond // applies if the account has more than an equal share
	sweepInterval  = 50 * time.Millisecond
)

// A Hold counts the bytes that one request, stream or connection has charged to a Budget. It is
// safe for concurrent use.
type Hold struct {
	budget *Budget
	name   string
	abort  func()
	// since is the time of the client's last progress. It is nil while the client is waiting for
	// the server.
	since atomic.Pointer[time.Time]

	bytes           int64 // guarded by budget.mu, as are the flags
	aborted, closed bool
	number          uint64 // orders holds by the time of their first charge
	relayed         bool   // see OpenRelayed
	// This Hold's slot for oversized requests (see Budget.oversize). It is guarded by budget.mu.
	slot *queue
}

// Open returns an empty Hold. It takes no lock.
//
// The budget calls the "abort" function at most once, to reclaim the bytes of a stalled client.
// That function must not block, and must make sure that Close gets called. It may run concurrently
// with Close. If it is nil, the bytes are never reclaimed.
func (b *Budget) Open(account string, abort func()) *Hold {
	if b == nil {
		return nil
	}
	return &Hold{budget: b, name: account, abort: abort}
}

// OpenRelayed is like Open, but for bytes that go to a handler in this process rather than directly
// to a client. The handler tracks its client's progress with a Hold of its own. The budget
// therefore aborts the returned Hold only after StallTime has passed.
func (b *Budget) OpenRelayed(account string, abort func()) *Hold {
	h := b.Open(account, abort)
	if h != nil {
		h.relayed = true
	}
	return h
}

// Acquire waits for free memory and then charges n more bytes. It fails with ErrExhausted or the
// error of ctx. A caller that waits must not hold other large buffers.
func (h *Hold) Acquire(ctx context.Context, n int) error {
	if h == nil {
		return nil
	}
	if h.needsSlot(int64(n)) {
		return h.acquireWithSlot(ctx, int64(n))
	}
	_, err := h.budget.wait(ctx, h.name, nil, func() { h.add(int64(n)) })
	return err
}

// Charge charges n more bytes without waiting. Use it for bytes that are already allocated.
func (h *Hold) Charge(n int) {
	if h == nil {
		return
	}
	h.budget.mu.Lock()
	defer h.budget.mu.Unlock()
	h.add(int64(n))
}

// Release returns n bytes to the budget. It also records that the client has made progress.
func (h *Hold) Release(n int) {
	if h == nil {
		return
	}
	h.Progress()
	h.budget.mu.Lock()
	defer h.budget.mu.Unlock()
	h.add(-int64(n))
	h.budget.dispatch()
}

// Close returns all bytes to the budget. Later calls on h do not affect the budget.
func (h *Hold) Close() {
	if h == nil {
		return
	}
	h.budget.mu.Lock()
	defer h.budget.mu.Unlock()
	h.add(-h.bytes)
	h.closed = true
	h.budget.dispatch()
}

// Progress records that the client has made progress and that the server is now waiting for the
// client. It takes no lock. The same is recorded automatically when bytes are charged to an empty
// Hold.
func (h *Hold) Progress() {
	if h != nil {
		h.since.Store(new(time.Now()))
	}
}

// Busy records that the server, not the client, is the cause of any delay. The Hold cannot be
// aborted until the next call of Progress.
func (h *Hold) Busy() {
	if h != nil {
		h.since.Store(nil)
	}
}

// weight returns how many of h's bytes count against the budget. The result is capped at half of
// the budget's limit. Without the cap, a response larger than the whole budget would either block
// all other responses or be aborted just for its size.
func (h *Hold) weight() int64 { return min(h.bytes, h.budget.limit/2) }

func (h *Hold) add(n int64) {
	if n = max(n, -h.bytes); h.closed || n == 0 {
		return
	}
	b := h.budget
	a, before := b.account(h.name), h.weight()
	if h.bytes == 0 {
		a.holds[h] = struct{}{}
		b.grants++
		h.number = b.grants
		h.Progress()
	}
	h.bytes += n
	b.excess -= max(0, a.used-b.limit)
	a.used += h.weight() - before
	b.excess += max(0, a.used-b.limit)
	b.used += h.weight() - before
	if h.slot != nil && h.bytes <= b.limit/2 {
		h.releaseSlot()
	}
	if h.bytes == 0 {
		if !h.aborted {
			a.completed = time.Now()
		}
		delete(a.holds, h)
		b.forgetIfIdle(a)
	}
	b.scheduleSweep()
}

func (b *Budget) scheduleSweep() {
	if !b.sweeping && (b.used >= b.limit || b.oversizeWaits()) {
		b.sweeping = true
		time.AfterFunc(sweepInterval, b.sweep)
	}
}

// sweep aborts the Holds of stalled clients until the budget is no longer full.
func (b *Budget) sweep() {
	b.mu.Lock()
	victims := b.chooseVictims()
	b.reclaimed += uint64(len(victims))
	b.sweeping = false
	b.scheduleSweep()
	b.mu.Unlock()
	for _, h := range victims {
		h.abort()
	}
}

func (b *Budget) chooseVictims() (victims []*Hold) {
	type candidate struct {
		hold    *Hold
		account *account
		idle    time.Duration
	}
	var candidates []candidate
	now, used, starved := time.Now(), b.used, b.hasStarvedAccount()
	clients, oldest := 0, map[*account]*Hold{}
	for q := range b.waiting {
		clients += q.waiters.Len()
	}
	var largest int64
	for _, a := range b.accounts {
		largest = max(largest, a.used)
		clients += len(a.holds)
		for h := range a.holds {
			since := h.since.Load()
			if h.aborted {
				used -= h.weight()
			} else if since != nil && h.abort != nil {
				candidates = append(candidates, candidate{h, a, now.Sub(*since)})
				if first := oldest[a]; !h.relayed && (first == nil || h.number < first.number) {
					oldest[a] = h
				}
			}
		}
	}
	slices.SortFunc(candidates, func(x, y candidate) int {
		return cmp.Or(cmp.Compare(y.account.used, x.account.used), cmp.Compare(y.idle, x.idle))
	})
	for _, c := range candidates {
		if used < b.limit && !c.hold.delaysOthers() {
			continue
		}
		allowed, over := grace, c.account.used > b.share()
		spare := over && c.hold != oldest[c.account]
		// If another account holds most of the budget, aborting this one would gain little.
		bystander := !over && largest > max(c.account.used, b.limit*3/4) && !c.hold.delaysOthers()
		switch {
		case c.hold.relayed:
			allowed = StallTime
		case spare && starved && used >= b.ceiling():
			// Abort at once. One account's slow clients must not keep another account from
			// receiving its first response.
			allowed = 0
		case !b.othersWait(c.account) && used < 2*b.limit:
			// Allow more time, because TCP can pause for seconds on a congested link. No other
			// account is waiting for memory. This account's own callers may be waiting, but they
			// are not refused as long as its transfers keep completing.
			allowed = slowGrace
			if now.Sub(c.account.completed) < slowGrace {
				allowed = StallTime
			}
		case (clients <= fewClients || bystander) && !starved && used < 2*b.limit:
			allowed = slowGrace
		case spare && clients > fewClients && (len(b.accounts) > 1 || used >= 2*b.limit):
			allowed = graceOverShare
		}
		if c.idle >= allowed {
			c.hold.aborted = true
			used -= c.hold.weight()
			victims = append(victims, c.hold)
		}
	}
	return victims
}

// othersWait reports whether any account other than the given one is waiting for memory or a slot.
func (b *Budget) othersWait(a *account) bool {
	for q := range b.waiting {
		if q.account != a {
			return true
		}
	}
	return false
}

// hasStarvedAccount reports whether any account is starved. An account is starved if it uses less
// than its share of the budget and has waited at least graceOverShare for memory.
func (b *Budget) hasStarvedAccount() bool {
	for q := range b.waiting {
		if q.account.used < b.share() && time.Since(q.first().since) >= graceOverShare {
			return true
		}
	}
	return false
}
