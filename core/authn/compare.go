package authn

import (
	"context"
	"crypto/hmac"
	"math"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/musterhq/muster/core/access"
)

const (
	// usualHashTime is the estimate for one hash of DefaultCost, until hashes have been timed.
	usualHashTime = 80 * time.Millisecond
	// shortQueue is the expected wait up to which no login is refused at once, because the logins
	// ahead of it may need no hash.
	shortQueue = 500 * time.Millisecond
)

// A BusyError refuses a login that would not reach the front of the queue before its deadline. It
// matches access.ErrThrottled.
type BusyError struct {
	// Wait is the time that the logins in the queue are expected to take.
	Wait time.Duration
}

func (*BusyError) Error() string {
	return "too many logins are waiting for their passwords to be checked: try again later"
}

func (*BusyError) Unwrap() error { return access.ErrThrottled }

// Hashes returns the number of bcrypt hashes computed for logins and for new passwords.
func (g *Guard) Hashes() uint64 { return g.hashes.Load() }

// Deferred returns the number of logins refused with a [BusyError].
func (g *Guard) Deferred() uint64 { return g.deferred.Load() }

// compare waits for a hashing slot, and reports whether password matches hash.
//
// It remembers each user's correct password, so that hosts that share a user cost one hash, and so
// that a hash whose caller has left serves that caller's next attempt. It looks the password up
// only while it holds a slot, and always hashes after a miss. Otherwise a client could test
// passwords quickly by abandoning each attempt that is not answered at once.
func (g *Guard) compare(ctx context.Context, name string, hash []byte, password string) (bool, error) {
	g.comparing.Add(1)
	defer g.comparing.Add(-1)
	if err := g.awaitSlot(ctx); err != nil {
		return false, err
	}
	defer release(g.slots)
	digest := proof(hash, g.secret, password)
	if known, ok := g.correct.Get(name); ok && hmac.Equal(known, digest) {
		return true, nil
	}
	began := time.Now()
	err := bcrypt.CompareHashAndPassword(hash, []byte(password))
	g.hashes.Add(1)
	average := g.hashTime.Load()
	g.hashTime.Store(average + (int64(time.Since(began))-average)/8) // a lost update is harmless
	if err == nil && name != "" {                                    // the decoy must stay as slow as a wrong password
		g.correct.Add(name, digest)
	}
	return err == nil, nil
}

// awaitSlot acquires a hashing slot. It returns a [BusyError] as soon as it appears that a hash
// would end after the deadline of ctx, because the client would then repeat it at another member.
func (g *Guard) awaitSlot(ctx context.Context) error {
	wait := g.expectedWait()
	if _, ok := ctx.Deadline(); !ok || wait <= 0 {
		return acquire(ctx, g.slots)
	}
	limit := max(beforeDeadline(ctx, math.MaxInt64)-time.Duration(g.hashTime.Load()), responseMargin)
	if wait <= max(limit, shortQueue) {
		// The estimate is too low if the machine has become busier.
		waiting, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		if acquire(waiting, g.slots) == nil {
			return nil
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	g.deferred.Add(1)
	return &BusyError{Wait: wait}
}

// expectedWait estimates how long the newest login in compare has to wait for a slot.
func (g *Guard) expectedWait() time.Duration {
	slots := int64(cap(g.slots))
	return time.Duration((g.comparing.Load() - slots) * g.hashTime.Load() / slots)
}
