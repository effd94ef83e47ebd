// Package expiry provides leases that are never renewed and so act as timers. The server deletes
// their keys on time, independently of the clients' clocks and of whether any client is running.
package expiry

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Leases hands out leases, and shares one lease among keys that should expire at about the same
// time. It is safe for concurrent use.
type Leases struct {
	client *sdk.Client
	begun  time.Time

	mu struct {
		sync.Mutex
		due map[slot]lease
	}
}

// A slot is an approximate expiry time on the local clock. It serves only as a key for finding a
// lease to reuse. Before the lease is reused, the server is asked how much time it really has left.
// An earlier answer cannot replace that request: the clocks of a paused machine stand still, so the
// client cannot tell how old the answer is.
type slot struct {
	grain time.Duration
	end   time.Duration // when the lease ends, as an offset from Leases.begun
}

// A lease is the newest lease of a slot.
type lease struct {
	id   int64
	keys int           // how many keys its users have announced
	end  time.Duration // when it has expired at the latest, as an offset from Leases.begun
}

// maxKeys limits the keys that share a lease, because a put checks its user's permission for every
// key of its lease.
const maxKeys = 512

// New returns an empty set of leases.
func New(c *sdk.Client) *Leases {
	l := &Leases{client: c, begun: time.Now()}
	l.mu.due = map[slot]lease{}
	return l
}

// maxTime is the longest time that a lease is asked to last. With a tenth added, it is still a TTL
// that servers accept, and does not overflow.
const maxTime = 250 * 365 * 24 * time.Hour

// Lease returns a lease whose remaining time is between d and about d + grain. It reuses a lease
// only if the server reports a remaining time of at least d. The options apply to a new lease.
// A d of more than 250 years counts as 250 years.
//
// The caller adds the given number of keys to the lease. The number is 0 if all users of a lease
// write the same key. Keys that are added one after another with the same d expire in that order.
func (l *Leases) Lease(ctx context.Context, keys int, d, grain time.Duration, opts ...sdk.Option) (int64, error) {
	d, grain = min(d, maxTime), min(grain, maxTime/10)
	l.mu.Lock()
	now := time.Since(l.begun)
	s := slot{grain, (now+d)/grain*grain + grain}
	shared, ok := l.mu.due[s]
	if ok {
		shared.keys += keys
		l.mu.due[s] = shared
	}
	end := s.end
	if keys > 0 {
		// A TTL is rounded up to seconds, so an earlier lease can outlast its slot.
		end = max(end, shared.end, l.mu.due[slot{grain, s.end - grain}].end)
	}
	l.mu.Unlock()

	if ok && shared.keys <= maxKeys {
		info, err := l.client.TimeToLive(ctx, shared.id, false)
		if err == nil && info.Remaining >= d {
			return shared.id, nil
		}
		if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return 0, err
		}
	}

	ttl := (end - now + time.Second - 1).Truncate(time.Second)
	// If a response is lost, the lease granted by that attempt is never used and simply expires.
	granted, _, err := outcome.Do(ctx, func() (sdk.Lease, error) { return l.client.Grant(ctx, ttl, opts...) })
	if err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.mu.due, func(old slot, _ lease) bool { return old.end < now })
	l.mu.due[s] = lease{id: granted.ID, keys: keys, end: time.Since(l.begun) + ttl}
	return granted.ID, nil
}
