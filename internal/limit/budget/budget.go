package budget

import (
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Small is the size up to which a message need not be charged to a budget.
	Small = 32 << 10
	// MaxWait is how long a caller waits for memory or for a slot of a Gate. The caller may wait
	// longer if its queue is making progress; see isAdvancing.
	MaxWait = 10 * time.Second
	// fewClients is the largest number of concurrent large requests that counts as ordinary load.
	// Under ordinary load, a request that waits for memory is not refused as long as the clients
	// that hold the memory make progress.
	fewClients = 32
)

// ErrExhausted means that the caller waited for MaxWait without getting memory or a slot. Report it
// as HTTP status 429 or gRPC code ResourceExhausted.
var ErrExhausted = errors.New("too many requests: large requests and unread responses have used up this client's share of the server's memory; retry later")

// Account returns the name of the account to charge: the user, or the remote host if user is empty.
func Account(user, remoteAddr string) string {
	if user != "" {
		return user
	}
	if host, _, err := net.SplitHostPort(remoteAddr); err == nil {
		remoteAddr = host
	}
	return "\x00" + remoteAddr
}

// A Budget is an amount of memory that accounts share. It is safe for concurrent use.
type Budget struct {
	limit      int64
	inbound    *Budget
	converting *Gate        // limits how many handlers encode a reply at once; see Convert
	oversize   *Gate        // nil unless LimitOversize was called
	tally      *tally       // nil unless LimitMemory was called
	serving    atomic.Int64 // number of requests in Serve

	mu   sync.Mutex // guards the fields below, and all accounts, holds and gates
	used int64
	// excess counts the bytes of accounts that each hold more than the limit of the whole budget.
	// It is the sum of their bytes above that limit. These bytes are ignored when deciding whether
	// another account may overdraw the budget.
	excess    int64
	accounts  map[string]*account // accounts that hold bytes or a slot, or are waiting
	waiting   map[*queue]struct{} // the queues that are not empty
	grants    uint64
	admitted  time.Time // when a waiter was last admitted
	sweeping  bool      // a call of the method sweep is scheduled
	refused   uint64
	reclaimed uint64
	ledgers   []*Ledger
}

type account struct {
	name      string
	used      int64
	completed time.Time          // when a Hold of this account last ended without being aborted
	holds     map[*Hold]struct{} // the account's Holds to which bytes are currently charged
	// The account's waiters, by gate; the nil key holds those in Hold.Acquire.
	queues map[*Gate]*queue
}

// New returns a budget of size bytes: two thirds for responses and one third for requests.
func New(size int64) *Budget {
	b := newPart(size - size/3)
	b.inbound = newPart(size / 3)
	b.converting = b.NewGate()
	return b
}

func newPart(limit int64) *Budget {
	return &Budget{limit: limit, accounts: map[string]*account{}, waiting: map[*queue]struct{}{}}
}

// Inbound returns the sub-budget for requests that are being read or processed.
func (b *Budget) Inbound() *Budget {
	if b == nil || b.inbound == nil {
		return b
	}
	return b.inbound
}

// Stats describes the state of the budget for responses, or of the budget for requests.
type Stats struct {
	Limit, Used        int64
	Waiting            int
	Refused, Reclaimed uint64
}

// Stats returns the state of b, excluding [Budget.Inbound].
func (b *Budget) Stats() Stats {
	if b == nil {
		return Stats{}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s := Stats{Limit: b.limit, Used: b.used, Refused: b.refused, Reclaimed: b.reclaimed}
	for q := range b.waiting {
		s.Waiting += q.waiters.Len()
	}
	return s
}

// manyRequests is the number of open HTTP requests that counts as memory pressure. A request's
// goroutine stack and buffers are not charged to the budget. With this many requests, they take
// about as much memory as the whole budget.
const manyRequests = 500

// Pressed reports whether there is memory pressure from clients: half of b is in use, a caller is
// waiting, or many streams or HTTP requests are open.
func (b *Budget) Pressed() bool {
	s := b.Stats()
	b.mu.Lock()
	defer b.mu.Unlock()
	return s.Used > s.Limit/2 || s.Waiting > 0 || b.serving.Load() >= manyRequests || slices.ContainsFunc(b.ledgers, (*Ledger).underPressure)
}

func (b *Budget) account(name string) *account {
	a := b.accounts[name]
	if a == nil {
		a = &account{name: name, holds: map[*Hold]struct{}{}, queues: map[*Gate]*queue{}}
		b.accounts[name] = a
	}
	return a
}

func (b *Budget) forgetIfIdle(a *account) {
	if len(a.holds) == 0 && len(a.queues) == 0 {
		delete(b.accounts, a.name)
	}
}

func (b *Budget) share() int64 { return b.limit / int64(max(1, len(b.accounts))) }

// ceiling returns the total usage at which even accounts that use less than their share must wait.
func (b *Budget) ceiling() int64 { return b.limit + b.limit/4 }

func (b *Budget) hasRoom(a *account) bool {
	return b.used < b.limit || a.used < b.share() && b.used-b.excess < b.ceiling()
}
