package node

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	// maxPendingBytes bounds the total size of the pending commands.
	maxPendingBytes = 64 << 20
	// slotBytes is the number of command bytes that one window slot holds; see the shares type.
	// Every command takes at least one slot.
	slotBytes = 8 << 10
	// urgentSlots is how many slots each account may use for urgent commands (see isUrgent), in
	// addition to its share.
	urgentSlots = 128
)

// The shares type divides a member's capacity for pending commands equally among accounts. An
// account is a user, or a client address if authentication is disabled. There are two limits.
//
// The first limit, the capacity, applies to all pending commands. When the capacity is used up,
// commands are admitted only from accounts that use less than an equal share. The total can
// therefore briefly reach twice the capacity, until the larger accounts' commands finish.
//
// The second limit, the window, applies to the commands that are being replicated. It is counted in
// slots. All other commands wait in their own account's queue, so no command waits behind another
// account's backlog. A command holds its slots until its goroutine runs again and frees them. The
// window therefore also limits the number of goroutines in the Go scheduler's run queue.
type shares struct {
	// Every command counts as at least unit bytes. The field capacity is also in bytes.
	unit, capacity int64
	weight         atomic.Int64 // bytes counted for all pending commands; written under mu

	mu       sync.Mutex // guards the fields below and the accounts
	accounts map[string]*account
	spare    *account // reused to avoid an allocation per command
	window   window
	slots    int // window slots in use
	wanted   int // slots in use plus slots of queued commands
	queued   int // number of queued commands
}

// account tracks the pending commands of one user or address. It exists only while commands are
// pending.
type account struct {
	name          string
	weight        int64
	slots, urgent int
	queue         list.List // each element is a *queuedPermit
}

// A permit records the capacity and the window slots that an admitted command holds.
type permit struct {
	account *account
	weight  int64
	slots   int
	urgent  bool
	waited  bool
}

// A queuedPermit is a command that is waiting for window slots. Its channel ready is closed when
// they are granted.
type queuedPermit struct {
	slots int
	ready chan struct{}
}

func newShares(maxPending int) *shares {
	unit := max(1, maxPendingBytes/int64(maxPending))
	return &shares{unit: unit, capacity: unit * int64(maxPending), accounts: map[string]*account{}, window: newWindow(openWindow)}
}

// acquire admits a command of the given size in bytes for the named account, and waits until the
// command may be proposed. It calls the function isUrgent only if an ordinary command might have to
// wait or be rejected. The caller must release the returned permit.
func (s *shares) acquire(ctx context.Context, name string, size int, isUrgent func() bool) (permit, error) {
	t := permit{weight: max(s.unit, int64(size)), slots: 1 + size/slotBytes + workSlots(ctx)}
	s.mu.Lock()
	if s.weight.Load() >= s.capacity || s.wanted+t.slots > openWindow {
		s.mu.Unlock()
		t.urgent = isUrgent()
		s.mu.Lock()
	}
	a := s.open(name)
	t.account = a
	t.urgent = t.urgent && a.urgent+t.slots <= urgentSlots && s.weight.Load() < 2*s.capacity
	if !t.urgent && !s.hasRoom(a) {
		s.closeIdle(a)
		s.mu.Unlock()
		return permit{}, ErrTooManyRequests
	}
	a.weight += t.weight
	s.weight.Add(t.weight)
	if !t.urgent {
		s.wanted += t.slots
	}
	switch {
	case t.urgent:
		a.urgent += t.slots
	case a.queue.Len() == 0 && s.fits(a, t.slots):
		a.slots += t.slots
		s.slots += t.slots
	default:
		q := &queuedPermit{slots: t.slots, ready: make(chan struct{})}
		place := a.queue.PushBack(q)
		s.queued++
		s.mu.Unlock()
		t.waited = true
		select {
		case <-q.ready:
			return t, nil
		case <-ctx.Done():
			s.withdraw(t, q, place)
			return permit{}, ctx.Err()
		}
	}
	s.mu.Unlock()
	return t, nil
}

// hasRoom reports whether the account may have another pending command. It is always true until the
// capacity is used up.
//
// After that, the account's usage must be below an equal share of the capacity. Its usage must also
// be below twice the capacity minus the total usage, so that some room is always left for other
// accounts.
func (s *shares) hasRoom(a *account) bool {
	total := s.weight.Load()
	return total < s.capacity || a.weight < min(s.capacity/int64(len(s.accounts)), 2*s.capacity-total)
}

// fits reports whether the account may take more window slots. It is always true unless the member
// is overloaded.
//
// It is also true for an account that holds no slots. An account with queued commands therefore
// always has a command in flight, and its queue advances when that command finishes.
func (s *shares) fits(a *account, slots int) bool {
	return s.wanted <= openWindow || a.slots == 0 ||
		s.slots+slots <= s.window.size || a.slots+slots <= s.window.size/len(s.accounts)
}

// withdraw removes a queued command whose caller has given up.
func (s *shares) withdraw(t permit, q *queuedPermit, place *list.Element) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !chanutil.IsClosed(q.ready) {
		t.account.queue.Remove(place)
		s.queued--
		s.wanted -= t.slots
		t.slots = 0
	}
	s.free(t)
}

// release gives a permit back. The argument took is the latency of its command, or 0 if unknown.
func (s *shares) release(t permit, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if took > 0 {
		s.window.observe(took, t.slots, len(s.accounts) == 1)
	}
	s.free(t)
}

// free releases the capacity and the slots that the permit t holds. It then starts the next queued
// commands of the same account.
func (s *shares) free(t permit) {
	a := t.account
	a.weight -= t.weight
	s.weight.Add(-t.weight)
	if t.urgent {
		a.urgent -= t.slots
	} else {
		a.slots -= t.slots
		s.slots -= t.slots
		s.wanted -= t.slots
	}
	for first := a.queue.Front(); first != nil; first = a.queue.Front() {
		q, _ := first.Value.(*queuedPermit)
		if !s.fits(a, q.slots) {
			break
		}
		a.queue.Remove(first)
		s.queued--
		a.slots += q.slots
		s.slots += q.slots
		close(q.ready)
	}
	s.closeIdle(a)
}

func (s *shares) open(name string) *account {
	a := s.accounts[name]
	if a == nil {
		if a, s.spare = s.spare, nil; a == nil {
			a = new(account)
		}
		a.name = name
		s.accounts[name] = a
		if len(s.accounts) > 1 {
			s.window.contend()
		}
	}
	return a
}

func (s *shares) closeIdle(a *account) {
	if a.weight == 0 {
		delete(s.accounts, a.name)
		s.spare = a
	}
}

// waiting returns the number of queued commands.
func (s *shares) waiting() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.queued
}

type workKey struct{}

// slotWork is the amount of work that one window slot represents, measured in bytes copied. Copying
// this many bytes takes about as long as applying a small command.
const slotWork = 32 << 10

// WithWork returns a context that marks its commands as expensive: applying one costs as much as
// copying the given number of bytes. Such commands take extra slots in the window that limits
// concurrent commands.
func WithWork(ctx context.Context, bytes int64) context.Context {
	if bytes < slotWork {
		return ctx
	}
	return context.WithValue(ctx, workKey{}, int(min(bytes/slotWork, openWindow)))
}

func workSlots(ctx context.Context) int {
	slots, _ := ctx.Value(workKey{}).(int)
	return slots
}

type addressKey struct{}

// WithAddress returns a context that attributes commands to the given client address. Each address
// gets a share of the member's capacity for pending commands. If a command comes from an
// authenticated user, it uses that user's share instead.
func WithAddress(ctx context.Context, address string) context.Context {
	return &addressContext{ctx, address}
}

// addressContext does the same as context.WithValue with an address, but needs one allocation
// instead of two.
type addressContext struct {
	context.Context
	address string
}

func (c *addressContext) Value(key any) any {
	if key == (addressKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// accountOf returns the account name for a command. It is empty for the member's internal commands.
func accountOf(ctx context.Context, user string) string {
	if user != "" {
		return user
	}
	if c, ok := ctx.Value(addressKey{}).(*addressContext); ok {
		return c.address
	}
	return ""
}
