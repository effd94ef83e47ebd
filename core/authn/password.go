package authn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/crypto/bcrypt"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/retry"
)

// The costs of hashing a password that bcrypt knows. Each step doubles the time.
const (
	MinCost     = bcrypt.MinCost
	MaxCost     = bcrypt.MaxCost
	DefaultCost = bcrypt.DefaultCost
)

// ErrNoPassword refuses a password for a user who has none: he comes with a
// certificate. The text is etcd's.
var ErrNoPassword = errors.New("auth: authentication failed, password was given for no password user")

// Guard hashes passwords and compares them. After a few wrong ones for a user from one
// network, the answers to further wrong ones take longer and longer. Whoever logs in from
// elsewhere doesn't notice: otherwise anybody could lock others out.
//
// Logins wait for the processor in one line per user, and all guessers share one line. Each line
// competes for the hashing slots with a bounded number of logins, so a flood delays only its own.
type Guard struct {
	cost  int
	log   *slog.Logger
	slots chan struct{} // one for each hash being made
	decoy func() []byte // a hash to compare with where there is no user

	guessing chan struct{} // the line of guessers with more than freeMisses

	mu     sync.Mutex                            // guards the fields below and what is in them
	lines  *simplelru.LRU[string, chan struct{}] // by guesser.name
	misses *simplelru.LRU[guesser, *misses]

	pending   int // logins that wait, are compared or are slowed down
	pendingOf map[guesser]int
}

// Attempt is one try to log in.
type Attempt struct {
	Name, Password string
	From           string // the client's address, with its port or without
}

// guesser is who tries a user's password: a network, as far as one host may have all of its addresses.
type guesser struct {
	// name is a user's, and empty for all names that nobody has: else a host could keep us hashing for ever new ones.
	name    string
	network netip.Prefix
}

// misses are a guesser's wrong passwords since his last right one.
type misses struct {
	count int
	// turns bounds the tries that are being made or slowed down: otherwise a guesser
	// would make up for the wait by asking in parallel.
	turns chan struct{}
}

const (
	freeMisses   = 3 // a typing mistake costs nothing
	firstDelay   = 100 * time.Millisecond
	longestDelay = 5 * time.Second
	triesAtOnce  = 4 // of one guesser
	mostGuessers = 1 << 14
	// mostPending is the number of pending logins beyond which each guesser has only triesAtOnce.
	mostPending = 4096
	// guesserPatience is how long a login waits in line after freeMisses.
	guesserPatience = longestDelay + time.Second
	// answerTime is the least time to leave for an answer to reach the client before its deadline.
	answerTime = 10 * time.Millisecond
)

// NewGuard makes a guard that hashes with a bcrypt cost, DefaultCost if 0. It logs whom it refuses.
func NewGuard(cost int, log *slog.Logger) *Guard {
	if cost == 0 {
		cost = DefaultCost
	}
	known, _ := simplelru.NewLRU[guesser, *misses](mostGuessers, nil) // the size is good
	lines, _ := simplelru.NewLRU[string, chan struct{}](mostGuessers, nil)
	return &Guard{
		cost:  cost,
		log:   log,
		slots: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)),
		decoy: sync.OnceValue(func() []byte {
			h, _ := bcrypt.GenerateFromPassword([]byte("nobody's"), cost) // cost and length are good
			return h
		}),
		guessing:  make(chan struct{}, 1),
		lines:     lines,
		misses:    known,
		pendingOf: map[guesser]int{},
	}
}

// Hash gives what is stored of a password.
func (g *Guard) Hash(ctx context.Context, password string) ([]byte, error) {
	if err := enter(ctx, g.slots); err != nil {
		return nil, err
	}
	defer leave(g.slots)
	return bcrypt.GenerateFromPassword([]byte(password), g.cost)
}

func enter(ctx context.Context, slots chan struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func leave(slots chan struct{}) { <-slots }

// enterBy is like enter, but returns door.ErrThrottled once giveUp is closed.
func enterBy(ctx context.Context, slots chan struct{}, giveUp <-chan struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	default:
	}
	select {
	case slots <- struct{}{}:
		return nil
	case <-giveUp:
		return cmp.Or(ctx.Err(), access.ErrThrottled)
	}
}

// beforeDeadline shortens a wait so that the caller gets an answer rather than a timeout, which
// it would take for an outage.
func beforeDeadline(ctx context.Context, wait time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		if left := time.Until(deadline); left > answerTime {
			return min(wait, left-max(min(left/4, time.Second), answerTime))
		}
	}
	return wait
}

// patience returns a channel that is closed when a login should stop waiting in line: when ctx
// ends or is about to, or after guesserPatience if its client is guessing. Other logins need no
// time limit, because their lines advance with each comparison.
func (g *Guard) patience(ctx context.Context, m *misses) (giveUp <-chan struct{}, stop func()) {
	waiting, cancel := context.WithTimeout(ctx, beforeDeadline(ctx, math.MaxInt64))
	var review func()
	review = func() {
		if g.isGuessing(m) {
			cancel()
		} else if waiting.Err() == nil {
			time.AfterFunc(guesserPatience, review)
		}
	}
	first := time.AfterFunc(guesserPatience, review)
	return waiting.Done(), func() { first.Stop(); cancel() }
}

// admit counts a pending login, unless there are too many.
func (g *Guard) admit(who guesser) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pending >= mostPending && g.pendingOf[who] >= triesAtOnce {
		return false
	}
	g.pending++
	g.pendingOf[who]++
	return true
}

func (g *Guard) finish(who guesser) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pending--
	if g.pendingOf[who]--; g.pendingOf[who] == 0 {
		delete(g.pendingOf, who)
	}
}

// Check returns nil if the password is the user's. It returns door.ErrThrottled if too many
// attempts are waiting, or if this one's turn has not come shortly before the deadline of ctx.
func (g *Guard) Check(ctx context.Context, s *auth.State, a Attempt) error {
	err := g.check(ctx, s, a)
	if errors.Is(err, auth.ErrFailed) || errors.Is(err, ErrNoPassword) {
		name := fmt.Sprintf("%.100s", a.Name) // a stranger may make one up that is as long as a request
		g.log.Warn("a login was refused", "user", name, "from", a.From, "error", err)
	}
	return err
}

func (g *Guard) check(ctx context.Context, s *auth.State, a Attempt) error {
	u := s.User(a.Name)
	who := guesser{network: networkOf(a.From)}
	hash := u.GetPassword()
	if u != nil {
		who.name = a.Name
	} else {
		hash = g.decoy()
	}
	if !g.admit(who) {
		return access.ErrThrottled
	}
	defer g.finish(who)
	m := g.missesOf(who)
	giveUp, stop := g.patience(ctx, m)
	defer stop()
	if err := enterBy(ctx, m.turns, giveUp); err != nil {
		return err
	}
	defer leave(m.turns)
	if u.GetOptions().GetNoPassword() {
		return g.slowDown(ctx, m, ErrNoPassword)
	}
	line := g.guessing
	if !g.isGuessing(m) {
		line = g.lineOf(who.name)
	}
	if err := enterBy(ctx, line, giveUp); err != nil {
		return err
	}
	if err := enter(ctx, g.slots); err != nil {
		leave(line)
		return err
	}
	err := bcrypt.CompareHashAndPassword(hash, []byte(a.Password))
	leave(g.slots)
	leave(line)
	if err == nil && u != nil {
		g.forgive(who, m)
		return nil
	}
	return g.slowDown(ctx, m, auth.ErrFailed)
}

// networkOf is the /64 of an IPv6 address, and an IPv4 address alone.
func networkOf(from string) netip.Prefix {
	host, _, err := net.SplitHostPort(from)
	if err != nil {
		host = from
	}
	addr, _ := netip.ParseAddr(host) // what is none, such as a socket file's, is one network
	addr = addr.Unmap()
	bits := min(addr.BitLen(), 64)
	network, _ := addr.WithZone("").Prefix(bits)
	return network
}

func (g *Guard) missesOf(who guesser) *misses {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok := g.misses.Get(who)
	if !ok {
		m = &misses{turns: make(chan struct{}, triesAtOnce)}
		g.misses.Add(who, m)
	}
	return m
}

func (g *Guard) isGuessing(m *misses) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return m.count > freeMisses
}

// lineOf returns the semaphore that bounds how many of a user's logins compete for the slots.
func (g *Guard) lineOf(name string) chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	line, ok := g.lines.Get(name)
	if !ok {
		line = make(chan struct{}, cap(g.slots))
		g.lines.Add(name, line)
	}
	return line
}

func (g *Guard) forgive(who guesser, m *misses) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m.count = 0 // for the logins that still wait for its turns
	g.misses.Remove(who)
}

// slowDown gives the refusal of a wrong password, when its time has come.
func (g *Guard) slowDown(ctx context.Context, m *misses, refusal error) error {
	g.mu.Lock()
	m.count++
	delay := delayAfter(m.count)
	g.mu.Unlock()
	if delay > 0 && !retry.Sleep(ctx, beforeDeadline(ctx, delay)) {
		return ctx.Err()
	}
	return refusal
}

func delayAfter(misses int) time.Duration {
	if misses <= freeMisses {
		return 0
	}
	return retry.Backoff{First: firstDelay, Max: longestDelay}.Delay(misses - freeMisses - 1)
}
