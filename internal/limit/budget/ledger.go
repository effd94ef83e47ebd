package budget

import (
	"slices"
	"sync"
	"sync/atomic"
)

// Ledger limits memory that clients may hold indefinitely, such as the memory of open streams. A
// Ledger never makes callers wait, and never takes memory back. Once it reaches its limit, it
// grants more memory only to accounts that use less than an equal share. The total never exceeds
// the limit by more than a quarter.
//
// Apart from that limit, Tabs are subject to the process's memory; see [Budget.LimitMemory].
type Ledger struct {
	budget *Budget
	limit  int64
	held   atomic.Int64 // bytes in all Tabs, whether or not they count against the limit

	mu       sync.Mutex // guards the fields below
	used     int64
	accounts map[string]int64
	refusing bool // set by a refusal, until an eighth of the limit is free
}

// Unbounded is an account that a Ledger limits only by the process's memory.
const Unbounded = "\x00\x00"

// pressingBytes is the memory in a ledger's Tabs that counts as pressure however large the ledger is.
const pressingBytes = 16 << 20

// NewLedger returns a ledger whose limit is the given number of bytes.
//
// The method b.Pressed returns true while the ledger's Tabs together hold more than a quarter of
// the limit, or more than 16 MiB. Bytes taken from allowances and bytes charged to the Unbounded
// account count towards that total.
func (b *Budget) NewLedger(limit int64) *Ledger {
	l := &Ledger{budget: b, limit: limit, accounts: map[string]int64{}}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ledgers = append(b.ledgers, l)
	return l
}

func (l *Ledger) take(account string, n int64) bool {
	if account == Unbounded {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if after := l.used + n; after > l.limit {
		held, accounts := l.accounts[account], int64(len(l.accounts))
		if held == 0 {
			accounts++
		}
		// The ledger may exceed its limit by a quarter. One account may take at most half of what
		// remains of this extra quarter, so that some is left for other accounts.
		if held+n > min(l.limit/accounts, l.limit+l.limit/4-after) {
			l.refusing = true
			return false
		}
	}
	l.add(account, n)
	return true
}

func (l *Ledger) release(account string, n int64) {
	if account == Unbounded {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.add(account, -n)
	l.refusing = l.refusing && l.used > l.limit-l.limit/8
}

func (l *Ledger) isRefusing() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.refusing
}

// IsRefusing reports whether a Tab has been refused memory, and the shortage has not ended since.
func (b *Budget) IsRefusing() bool {
	b.mu.Lock()
	ledgers := b.ledgers
	b.mu.Unlock()
	return b.tally != nil && b.tally.isRefusing() || slices.ContainsFunc(ledgers, (*Ledger).isRefusing)
}

func (l *Ledger) add(account string, n int64) {
	l.used += n
	addTo(l.accounts, account, n)
}

func (l *Ledger) underPressure() bool { return l.held.Load() > min(l.limit/4, pressingBytes) }

// Allowance is the number of bytes that one connection may use before it has to take bytes from a
// Ledger. Allowances count against the process's memory, but not against the ledger's limit.
type Allowance struct{ left atomic.Int64 }

// NewAllowance returns an allowance of n bytes.
func NewAllowance(n int64) *Allowance {
	a := new(Allowance)
	a.left.Store(n)
	return a
}

// A Tab counts the bytes that one stream or call has taken from an Allowance and a Ledger. It is
// safe for concurrent use. A nil Tab imposes no limit.
type Tab struct {
	ledger    *Ledger
	allowance *Allowance
	account   func() string
	tally     *tally // nil if the process's memory does not limit the Tab
	client    Client

	mu sync.Mutex // guards the fields below
	// The account's name, cached from the first call of the function account.
	name            string
	allowed, drawn  int64 // bytes taken from the allowance and from the ledger
	tallied, spared int64 // see tally.take
	closed          bool
}

// Open returns an empty Tab. The argument account is a function that names the account to charge.
// The Tab calls it when the allowance first runs out.
func (l *Ledger) Open(allowance *Allowance, account func() string) *Tab {
	return &Tab{ledger: l, allowance: allowance, account: account}
}

// For makes the empty Tab t count against the process's memory on behalf of c, and returns t.
func (t *Tab) For(c Client) *Tab {
	t.tally, t.client = t.ledger.budget.tally, c
	return t
}

// Take counts n more bytes if the limits allow it, and reports whether it did.
func (t *Tab) Take(n int) bool {
	if t == nil {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	size := int64(n)
	if more := t.allowed + t.drawn + size - t.client.Prepaid - t.tallied; t.tally != nil && more > 0 {
		spared, ok := t.tally.take(t.client, more)
		if !ok {
			return false
		}
		t.tallied, t.spared = t.tallied+more, t.spared+spared
	}
	if t.allowance.left.Add(-size) >= 0 {
		t.allowed += size
		t.ledger.held.Add(size)
		return true
	}
	t.allowance.left.Add(size)
	if t.name == "" {
		t.name = t.account()
	}
	if !t.ledger.take(t.name, size) {
		t.settle()
		return false
	}
	t.drawn += size
	t.ledger.held.Add(size)
	return true
}

// Release returns n bytes, first to the ledger and then to the allowance.
func (t *Tab) Release(n int) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.release(int64(n))
}

// Close releases all of t's bytes. After Close, t cannot take any more.
func (t *Tab) Close() {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.release(t.allowed + t.drawn)
	t.closed = true
}

func (t *Tab) release(n int64) {
	t.ledger.held.Add(-min(n, t.allowed+t.drawn))
	if drawn := min(n, t.drawn); drawn > 0 {
		t.ledger.release(t.name, drawn)
		t.drawn, n = t.drawn-drawn, n-drawn
	}
	n = min(n, t.allowed)
	t.allowed -= n
	t.allowance.left.Add(n)
	t.settle()
}

// settle returns to the tally the bytes that t does not hold.
func (t *Tab) settle() {
	if n := t.tallied - max(0, t.allowed+t.drawn-t.client.Prepaid); n > 0 {
		spared := min(n, t.spared)
		t.tally.release(t.client, n, spared)
		t.tallied, t.spared = t.tallied-n, t.spared-spared
	}
}
