package authcache

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"hash/maphash"
	"math"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

const (
	// maxUnverified bounds the concurrent logins of one user with unverified passwords. It is lower
	// than a member's own limit, which is four concurrent attempts per user and address.
	maxUnverified = 2
	// maxWaitBehindFailures is the longest time that a login waits in the queue while the logins
	// ahead of it are failing. This limit is longer than the maximum time for which a member delays
	// rejecting a login.
	maxWaitBehindFailures = 6 * time.Second
	maxVerified           = 4096
	maxWaiting            = 4096 // per user
)

// A guessLimit protects passwords against guessing on all of the agent's ports. It is safe for
// concurrent use.
//
// A member throttles logins by user and address, but all callers share the agent's address. So one
// caller's guesses would lock the user out for all of them, and the member cannot tell which caller
// to slow down. The method logIn prevents the first, and fromAddress does the second.
type guessLimit struct {
	configured func(name, password string) bool   // whether a password is in the configuration
	accepted   *fairshare.Table[digest, struct{}] // passwords that the cluster has accepted
	slots      *fairshare.Gate                    // for logins with other passwords
	seed       maphash.Seed

	mu     sync.Mutex
	queues map[string]*queue // by user, while in use
	debts  *simplelru.LRU[netip.Addr, addressDebts]
	// running counts each guesser's unfinished attempts, by password.
	running map[guesser]map[digest]int
}

// A queue describes one user's logins with unverified passwords. It is guarded by guessLimit.mu.
type queue struct {
	logins int   // number running or waiting
	last   error // the result of the latest login
}

func newGuessLimit(configured func(name, password string) bool) *guessLimit {
	debts, _ := simplelru.NewLRU[netip.Addr, addressDebts](maxGuessers, nil) // fails only for a size below 1
	return &guessLimit{
		configured: configured, accepted: fairshare.NewTable[digest, struct{}](maxVerified), slots: fairshare.NewUserGate(maxUnverified),
		seed: maphash.MakeSeed(), queues: map[string]*queue{}, debts: debts, running: map[guesser]map[digest]int{},
	}
}

// accept marks a password as verified.
func (g *guessLimit) accept(name string, password digest) { g.accepted.Add(name, password, struct{}{}) }

// logIn calls send and returns its error. Unless the password is configured or the cluster has
// accepted it before, logIn first waits for one of the user's slots. If none becomes free in time,
// it returns [signin.ErrDelayed], or the error of an earlier login that could not reach the
// cluster.
func (g *guessLimit) logIn(ctx context.Context, name, password string, send func() error) error {
	key := digestOf(name, password)
	run := func() error {
		err := send()
		if err == nil {
			g.accept(name, key)
		} else if signin.IsRefusal(err) {
			g.accepted.Remove(key)
		}
		return err
	}
	if g.accepted.Contains(key) || g.configured(name, password) {
		return run()
	}
	q := g.join(name)
	if q == nil {
		return signin.ErrDelayed
	}
	defer g.leave(name, q)
	release, err := g.acquire(ctx, name, q)
	if err != nil {
		return err
	}
	if g.accepted.Contains(key) { // verified by a login that was ahead in the queue
		release()
		return run()
	}
	defer release()
	err = run()
	g.mu.Lock()
	defer g.mu.Unlock()
	q.last = err
	return err
}

// acquire waits for a slot in the user's queue. It gives up if the earlier logins in the queue are
// failing. It also gives up shortly before the deadline of ctx, because the caller would mistake a
// timeout for an outage.
func (g *guessLimit) acquire(ctx context.Context, name string, q *queue) (release func(), err error) {
	wait := time.Duration(math.MaxInt64)
	if deadline, ok := ctx.Deadline(); ok {
		left := time.Until(deadline)
		wait = left - min(left/8, time.Second)
	}
	waiting, stop := fairshare.WithPatience(ctx, wait, maxWaitBehindFailures, func() bool {
		last := g.lastResult(q)
		return signin.IsRefusal(last) || status.Code(last) == codes.ResourceExhausted || status.Code(last) == codes.Unavailable
	})
	defer stop()
	if release, err = g.slots.Enter(waiting, name); err == nil {
		return release, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	if last := g.lastResult(q); status.Code(last) == codes.Unavailable {
		return nil, last
	}
	return nil, signin.ErrDelayed
}

func (g *guessLimit) lastResult(q *queue) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return q.last
}

// join returns the user's queue, or nil if it is full.
func (g *guessLimit) join(name string) *queue {
	g.mu.Lock()
	defer g.mu.Unlock()
	q := g.queues[name]
	if q == nil {
		q = new(queue)
		g.queues[name] = q
	}
	if q.logins >= maxUnverified+maxWaiting {
		return nil
	}
	q.logins++
	return q
}

func (g *guessLimit) leave(name string, q *queue) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if q.logins--; q.logins == 0 {
		delete(g.queues, name)
	}
}

// A digest identifies a name and password within this process. It is fast to compute and must not
// be written to disk.
type digest [sha256.Size]byte

var digestSalt = rand.Text()

func digestOf(name, password string) digest {
	b := binary.AppendUvarint(append(make([]byte, 0, 128), digestSalt...), uint64(len(name)))
	return sha256.Sum256(append(append(b, name...), password...))
}
