package signin

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"math"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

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

// Gate limits the logins that a proxy forwards. A member throttles logins by user and address, and
// all clients of a proxy share one address. Without the gate, one client that guesses passwords
// would lock the user out for all of those clients.
//
// A password counts as verified if it is in the proxy's configuration or the cluster has accepted
// it. Logins with a verified password run immediately, and all others wait in a queue per user. A
// Gate is safe for concurrent use.
type Gate struct {
	configured func(name, password string) bool
	accepted   *fairshare.Table[string, struct{}] // verified passwords, keyed by Digest

	mu     sync.Mutex
	queues map[string]*queue // by user, while in use
}

type queue struct {
	slots  chan struct{}
	logins int   // number running or waiting; guarded by Gate.mu
	last   error // the result of the latest login; guarded by Gate.mu
}

// NewGate returns a gate. The function argument, which may be nil, reports whether a password is in
// the proxy's own configuration.
func NewGate(configured func(name, password string) bool) *Gate {
	return &Gate{configured: configured, accepted: fairshare.NewTable[string, struct{}](maxVerified), queues: map[string]*queue{}}
}

// Accept marks a password as verified.
func (g *Gate) Accept(name, password string) {
	g.accepted.Add(name, Digest(name, password), struct{}{})
}

// Do calls login and returns its error. If the password is unverified, Do first waits for a slot.
// If no slot becomes free in time, Do returns [ErrDelayed], or the error of an earlier login that
// could not reach the cluster.
func (g *Gate) Do(ctx context.Context, name, password string, login func() error) error {
	digest := Digest(name, password)
	run := func() error {
		err := login()
		if err == nil {
			g.accepted.Add(name, digest, struct{}{})
		} else if IsRefusal(err) {
			g.accepted.Remove(digest)
		}
		return err
	}
	if g.accepted.Contains(digest) || g.configured != nil && g.configured(name, password) {
		return run()
	}
	l := g.join(name)
	if l == nil {
		return ErrDelayed
	}
	defer g.leave(name, l)
	if err := g.acquire(ctx, l); err != nil {
		return err
	}
	if g.accepted.Contains(digest) { // verified by a login that was ahead in the queue
		<-l.slots
		return run()
	}
	err := run()
	g.mu.Lock()
	l.last = err
	g.mu.Unlock()
	<-l.slots
	return err
}

// acquire waits for a slot in the user's queue. It gives up if the earlier logins in the queue are
// failing. It also gives up shortly before the deadline of ctx, because the caller would mistake a
// timeout for an outage.
func (g *Gate) acquire(ctx context.Context, l *queue) error {
	select {
	case l.slots <- struct{}{}:
		return nil
	default:
	}
	wait := time.Duration(math.MaxInt64)
	if deadline, ok := ctx.Deadline(); ok {
		left := time.Until(deadline)
		wait = left - min(left/8, time.Second)
	}
	waitCtx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	// Use a timer callback to check whether the earlier logins in the queue are failing. If this
	// goroutine left the select statement below to do the check, it would lose its position in the
	// queue.
	var check func()
	check = func() {
		if g.isFailing(l) {
			cancel()
		} else if waitCtx.Err() == nil {
			time.AfterFunc(maxWaitBehindFailures, check)
		}
	}
	defer time.AfterFunc(maxWaitBehindFailures, check).Stop()
	select {
	case l.slots <- struct{}{}:
		return nil
	case <-waitCtx.Done():
	}
	if err := ctx.Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if status.Code(l.last) == codes.Unavailable {
		return l.last
	}
	return ErrDelayed
}

// isFailing reports whether the queue's latest login was rejected or throttled, or could not reach
// the cluster.
func (g *Gate) isFailing(l *queue) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	code := status.Code(l.last)
	return IsRefusal(l.last) || code == codes.ResourceExhausted || code == codes.Unavailable
}

// join returns the user's queue, or nil if it is full.
func (g *Gate) join(name string) *queue {
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.queues[name]
	if l == nil {
		l = &queue{slots: make(chan struct{}, maxUnverified)}
		g.queues[name] = l
	}
	if l.logins >= maxUnverified+maxWaiting {
		return nil
	}
	l.logins++
	return l
}

func (g *Gate) leave(name string, l *queue) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l.logins--; l.logins == 0 {
		delete(g.queues, name)
	}
}

var digestKey = []byte(rand.Text())

// Digest returns a keyed hash that identifies a name and password within this process. It is fast
// to compute and must not be written to disk.
func Digest(name, password string) string {
	mac := hmac.New(sha256.New, digestKey)
	fmt.Fprintf(mac, "%d %s%s", len(name), name, password)
	return string(mac.Sum(nil))
}
