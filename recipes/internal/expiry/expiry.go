// Package expiry has leases that nobody renews. What is bound to one is deleted when its time is over, which the server's
// clock decides: neither early, whatever the clients' clocks say, nor only when some client comes by.
package expiry

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Leases shares leases among what is due at about the same time, so that there is one a moment and not one a key. It may be
// used by any number of goroutines.
type Leases struct {
	client *sdk.Client
	begun  time.Time

	mu struct {
		sync.Mutex
		due map[slot]int64
	}
}

// slot is a moment as this process counts time. That only chooses a lease to try: the server says whether it will do.
type slot struct {
	grain time.Duration
	end   time.Duration // since begun
}

// New has no leases yet.
func New(c *sdk.Client) *Leases {
	l := &Leases{client: c, begun: time.Now()}
	l.mu.due = map[slot]int64{}
	return l
}

// Lease gives a lease that ends no earlier than d from now, and hardly later than that and a grain. A lease is
// shared only if its remaining time, asked of the server, covers d.
func (l *Leases) Lease(ctx context.Context, d, grain time.Duration) (int64, error) {
	now := time.Since(l.begun)
	s := slot{grain, (now+d)/grain*grain + grain}
	l.mu.Lock()
	id, ok := l.mu.due[s]
	l.mu.Unlock()
	if ok {
		info, err := l.client.TimeToLive(ctx, id, false)
		if err == nil && info.Remaining >= d {
			return id, nil
		}
		if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return 0, err
		}
	}
	// A grant whose answer was lost leaves a lease that ends unused.
	granted, _, err := outcome.Do(ctx, func() (sdk.Lease, error) { return l.client.Grant(ctx, s.end-now) })
	if err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for old := range l.mu.due {
		if old.end < now {
			delete(l.mu.due, old)
		}
	}
	l.mu.due[s] = granted.ID
	return granted.ID, nil
}
