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

	"github.com/musterhq/muster/internal/fairshare"
)

const (
	// unprovenAtOnce is less than the four attempts that a member handles for one user and address.
	unprovenAtOnce = 2
	// gatePatience is how long a login waits behind failing ones. It exceeds the longest delay of
	// a member's refusal.
	gatePatience = 6 * time.Second
	maxProven    = 4096
	maxWaiting   = 4096 // for each name
)

// Gate limits the logins that a proxy forwards. A member throttles by user and address, so one
// client's guesses would otherwise lock the user out for all clients of the proxy. A password is
// proven if it is configured or was accepted. Proven passwords pass at once, and the others take
// turns by name. A Gate is safe for concurrent use.
type Gate struct {
	configured func(name, password string) bool
	accepted   *fairshare.Table[string, struct{}] // by digest

	mu    sync.Mutex
	lanes map[string]*lane // by name, while in use
}

type lane struct {
	slots  chan struct{}
	logins int   // running or waiting; guarded by Gate.mu
	last   error // the result of the latest login; guarded by Gate.mu
}

// NewGate returns a gate. If configured is not nil, it reports whether a password is in the proxy's
// own configuration.
func NewGate(configured func(name, password string) bool) *Gate {
	return &Gate{configured: configured, accepted: fairshare.NewTable[string, struct{}](maxProven), lanes: map[string]*lane{}}
}

// Accept records that a password is right.
func (g *Gate) Accept(name, password string) {
	g.accepted.Add(name, Digest(name, password), struct{}{})
}

// Do calls login when it is the password's turn, and returns its error. If the turn does not come
// in time, Do returns [ErrDelayed], or the error of an earlier login that found no cluster.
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
	if err := g.await(ctx, l); err != nil {
		return err
	}
	if g.accepted.Contains(digest) { // by a login that was ahead in the lane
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

// await takes a slot. It gives up if the logins ahead fail, and otherwise just before the deadline,
// because a timeout looks like an outage.
func (g *Gate) await(ctx context.Context, l *lane) error {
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
	waiting, giveUp := context.WithTimeout(ctx, wait)
	defer giveUp()
	// A timer reviews the wait, because a new select would lose the place in the lane.
	var review func()
	review = func() {
		if g.isFailing(l) {
			giveUp()
		} else if waiting.Err() == nil {
			time.AfterFunc(gatePatience, review)
		}
	}
	defer time.AfterFunc(gatePatience, review).Stop()
	select {
	case l.slots <- struct{}{}:
		return nil
	case <-waiting.Done():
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

// isFailing reports whether the lane's latest login was refused or throttled, or found no cluster.
func (g *Gate) isFailing(l *lane) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	code := status.Code(l.last)
	return IsRefusal(l.last) || code == codes.ResourceExhausted || code == codes.Unavailable
}

// join returns the name's lane, or nil if it is full.
func (g *Gate) join(name string) *lane {
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.lanes[name]
	if l == nil {
		l = &lane{slots: make(chan struct{}, unprovenAtOnce)}
		g.lanes[name] = l
	}
	if l.logins >= unprovenAtOnce+maxWaiting {
		return nil
	}
	l.logins++
	return l
}

func (g *Gate) leave(name string, l *lane) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l.logins--; l.logins == 0 {
		delete(g.lanes, name)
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
