package pulse

import (
	"sync"
	"time"
)

// memberListAge is the age at which a MemberCache fetches the list anyway. The member that returned
// the list may have been behind the one that sent the stamp.
const memberListAge = 10 * time.Minute

// A MemberCache holds the result of listing the members, until a stamp shows that they have changed or
// the cluster refuses the client. It is safe for concurrent use, and its zero value is ready.
type MemberCache[T any] struct {
	mu        sync.Mutex // guards the fields below, and is held while the list is fetched
	list      T
	state     State
	fetchedAt time.Time // zero if there is no list
}

// Get returns the cached list, or else the result of fetch.
func (c *MemberCache[T]) Get(t *Tracker, fetch func() (T, error)) (T, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, current := t.Current()
	unchanged := !c.fetchedAt.IsZero() && s.Members == c.state.Members && c.state.Epoch.Replaced() == nil
	due := current && time.Since(c.fetchedAt) >= memberListAge
	if unchanged && !due && t.Silence() != nil {
		return c.list, nil
	}
	list, err := fetch()
	c.fetchedAt = (time.Time{})
	if err == nil && s.Epoch != nil {
		c.list, c.state, c.fetchedAt = list, s, time.Now()
	}
	return list, err
}

// Forget makes the next Get fetch the list.
func (c *MemberCache[T]) Forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fetchedAt = time.Time{}
}
