package authn

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/crypto/bcrypt"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

// The range and default of the bcrypt cost. Each step doubles the hashing time.
const (
	MinCost     = bcrypt.MinCost
	MaxCost     = bcrypt.MaxCost
	DefaultCost = bcrypt.DefaultCost
)

// ErrNoPassword rejects a password for a certificate-only user. The text is etcd's.
var ErrNoPassword = errors.New("auth: authentication failed, password was given for no password user")

// A Guard hashes and verifies passwords. After a few failures for one user from one network, it
// delays its responses to further failures by increasing amounts. Logins from other networks are
// unaffected, so an attacker cannot lock a user out.
//
// Logins wait for the CPU in one queue per user. Those from a source with repeated failures wait in
// a single shared queue instead. Only a bounded number of logins from each queue compete for the
// hashing slots, so a flood of logins delays only those in the same queue.
type Guard struct {
	// History, if not nil, records wrong passwords, and the logins that issue no token.
	History *history.Log

	cost  int
	log   *slog.Logger
	slots chan struct{} // semaphore for concurrent hashing
	decoy func() []byte // the hash to compare with for an unknown user

	correct *lru.Cache[string, []byte] // a keyed digest of each user's password; see compare
	secret  []byte

	comparing        atomic.Int64 // logins that hold a slot or compete for one
	hashTime         atomic.Int64 // moving average of the duration of a comparison
	hashes, deferred atomic.Uint64

	queues *fairshare.Gate // login queues, by user name (source.name)
	// Shared queue for logins from sources that have failed more than freeFailures times.
	guessing *fairshare.Gate

	mu       sync.Mutex // guards the fields below and their contents
	failures *simplelru.LRU[source, *failures]

	pending   int // logins that are queued, being verified or being delayed
	pendingOf map[source]int
}

// An Attempt is one login attempt.
type Attempt struct {
	Name, Password string
	From           string // the client's address, with or without a port
}

// A source is the key by which logins are throttled. It combines a user name with the network
// prefix of the client's address; see networkOf.
type source struct {
	// name is the user name. It is empty for all unknown users, so that an attacker cannot avoid
	// throttling by inventing names.
	name    string
	network netip.Prefix
}

// failures counts a source's failed logins since its last successful one.
type failures struct {
	count int
	// The semaphore "turns" limits concurrent login attempts, so that an attacker cannot avoid the
	// delay by guessing in parallel.
	turns chan struct{}
}

const (
	freeFailures          = 3 // failures without a delay, to allow for typos
	firstDelay            = 100 * time.Millisecond
	maxDelay              = 5 * time.Second
	maxConcurrentAttempts = 4 // per source
	maxSources            = 1 << 14
	// maxPending is the total number of pending logins at which a stricter limit begins. From then
	// on, each source may have only maxConcurrentAttempts logins pending.
	maxPending = 4096
	// guesserTimeout is how long a login may be queued once its source has exceeded freeFailures.
	guesserTimeout = maxDelay + time.Second
	// responseMargin is the minimum time reserved for a response before the client's deadline.
	responseMargin = 10 * time.Millisecond
)

// NewGuard returns a Guard with the given bcrypt cost (0 for DefaultCost) that logs failed logins.
func NewGuard(cost int, log *slog.Logger) *Guard {
	cost = cmp.Or(cost, DefaultCost)
	// NewLRU fails only for a non-positive size.
	known, _ := simplelru.NewLRU[source, *failures](maxSources, nil)
	correct, _ := lru.New[string, []byte](maxSources)
	slots := max(1, runtime.GOMAXPROCS(0)/2)
	g := &Guard{
		cost:  cost,
		log:   log,
		slots: make(chan struct{}, slots),
		decoy: sync.OnceValue(func() []byte {
			// This cannot fail, because the cost and the password's length are valid.
			h, _ := bcrypt.GenerateFromPassword([]byte("nobody's"), cost)
			return h
		}),
		guessing:  fairshare.NewUserGate(1),
		queues:    fairshare.NewUserGate(slots),
		failures:  known,
		pendingOf: map[source]int{},
		correct:   correct,
		secret:    []byte(rand.Text()),
	}
	g.hashTime.Store(int64(usualHashTime) >> DefaultCost << cost)
	return g
}

// Hash returns the bcrypt hash of password.
func (g *Guard) Hash(ctx context.Context, password string) ([]byte, error) {
	if err := acquire(ctx, g.slots); err != nil {
		return nil, err
	}
	defer release(g.slots)
	g.hashes.Add(1)
	return bcrypt.GenerateFromPassword([]byte(password), g.cost)
}

// acquire takes a slot. If none is free, it waits for one until ctx ends.
func acquire(ctx context.Context, slots chan struct{}) error {
	if chanutil.TryAcquire(slots) || chanutil.Acquire(ctx, slots) {
		return nil
	}
	return ctx.Err()
}

func release(slots chan struct{}) { <-slots }

// beforeDeadline shortens a wait so that it ends before the deadline of ctx. The client then gets a
// response rather than a timeout, which it would interpret as an outage.
func beforeDeadline(ctx context.Context, wait time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		if left := time.Until(deadline); left > responseMargin {
			return min(wait, left-max(min(left/4, time.Second), responseMargin))
		}
	}
	return wait
}

// admit counts a login as pending and returns true, unless too many logins are pending already.
func (g *Guard) admit(src source) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pending >= maxPending && g.pendingOf[src] >= maxConcurrentAttempts {
		return false
	}
	g.pending++
	g.pendingOf[src]++
	return true
}

func (g *Guard) finish(src source) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pending--
	if g.pendingOf[src]--; g.pendingOf[src] == 0 {
		delete(g.pendingOf, src)
	}
}

// Check returns nil if the password is correct. It returns access.ErrThrottled if too many attempts
// are queued, or if this attempt is still queued shortly before the deadline of ctx. If the
// other users' logins would take until then, it returns a [BusyError] at once.
func (g *Guard) Check(ctx context.Context, s *auth.State, a Attempt) error {
	err := g.check(ctx, s, a)
	if errors.Is(err, auth.ErrFailed) || errors.Is(err, ErrNoPassword) {
		// Truncate the name for the log: it can be as long as a whole request.
		name := fmt.Sprintf("%.100s", a.Name)
		g.log.Warn("a login was refused", "user", name, "from", a.From, "error", err)
		e := history.Event{Kind: history.Refusal, Action: "login refused", User: name, From: a.From}
		if s.User(a.Name) == nil {
			e.User, e.Detail = "", "for an unknown user" // the name may be a password in the wrong field
		}
		g.History.Tally(e)
	}
	return err
}

func (g *Guard) check(ctx context.Context, s *auth.State, a Attempt) error {
	u := s.User(a.Name)
	src := source{network: networkOf(a.From)}
	hash := u.GetPassword()
	if u != nil {
		src.name = a.Name
	} else {
		hash = g.decoy()
	}
	if !g.admit(src) {
		return access.ErrThrottled
	}
	defer g.finish(src)
	m := g.failuresOf(src)
	// Every queued login gives up shortly before its deadline. One from a source with too many
	// failures also gives up after guesserTimeout. The others need no such timeout, because their
	// queues advance with each password comparison.
	waiting, stop := fairshare.WithPatience(ctx, beforeDeadline(ctx, math.MaxInt64), guesserTimeout, func() bool { return g.isGuessing(m) })
	defer stop()
	if acquire(waiting, m.turns) != nil {
		return cmp.Or(ctx.Err(), access.ErrThrottled)
	}
	defer release(m.turns)
	if u.GetOptions().GetNoPassword() {
		if s.Identity(a.Name) != nil || s.IsLocalUser(a.Name) {
			return g.delayFailure(ctx, m, auth.ErrFailed) // ErrNoPassword is HTTP 500, as in etcd
		}
		return g.delayFailure(ctx, m, ErrNoPassword)
	}
	queue, name := g.queues, src.name
	if g.isGuessing(m) {
		queue, name = g.guessing, ""
	}
	leave, err := queue.Enter(waiting, name)
	if err != nil {
		return cmp.Or(ctx.Err(), access.ErrThrottled)
	}
	matches, err := g.compare(ctx, src.name, hash, a.Password)
	leave()
	if err != nil {
		return err
	}
	if matches && u != nil {
		g.resetFailures(src, m)
		return nil
	}
	return g.delayFailure(ctx, m, auth.ErrFailed)
}

// networkOf returns the /64 of an IPv6 address, or the /32 of an IPv4 address.
func networkOf(from string) netip.Prefix {
	host, _, err := net.SplitHostPort(from)
	if err != nil {
		host = from
	}
	// all non-IP addresses, such as Unix sockets, count as one network
	addr, _ := netip.ParseAddr(host)
	addr = addr.Unmap()
	bits := min(addr.BitLen(), 64)
	network, _ := addr.WithZone("").Prefix(bits)
	return network
}

func (g *Guard) failuresOf(src source) *failures {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok := g.failures.Get(src)
	if !ok {
		m = &failures{turns: make(chan struct{}, maxConcurrentAttempts)}
		g.failures.Add(src, m)
	}
	return m
}

func (g *Guard) isGuessing(m *failures) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return m.count > freeFailures
}

func (g *Guard) resetFailures(src source, m *failures) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m.count = 0 // Queued logins still refer to m, so removing m from g.failures is not enough.
	g.failures.Remove(src)
}

// delayFailure counts a failed login and returns err after the resulting delay.
func (g *Guard) delayFailure(ctx context.Context, m *failures, err error) error {
	g.mu.Lock()
	m.count++
	delay := delayAfter(m.count)
	g.mu.Unlock()
	if delay > 0 && !retry.Sleep(ctx, beforeDeadline(ctx, delay)) {
		return ctx.Err()
	}
	return err
}

func delayAfter(count int) time.Duration {
	if count <= freeFailures {
		return 0
	}
	return retry.Backoff{First: firstDelay, Max: maxDelay}.Delay(count - freeFailures - 1)
}
