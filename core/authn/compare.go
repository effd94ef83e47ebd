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
	// shortQueue is the longest wait for which a login is queued regardless of its deadline.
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
	ahead := g.comparing.Add(1) - int64(cap(g.slots))
	defer g.comparing.Add(-1)
	each := time.Duration(g.hashTime.Load())
	wait := time.Duration(ahead) * each / time.Duration(cap(g.slots))
	if wait > shortQueue && wait+each > beforeDeadline(ctx, math.MaxInt64) {
		g.deferred.Add(1)
		return false, &BusyError{Wait: wait}
	}
	if err := acquire(ctx, g.slots); err != nil {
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
