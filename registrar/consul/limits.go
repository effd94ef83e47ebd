package consul

import (
	"context"
	"sync"

	"github.com/musterhq/muster/internal/limit/fairshare"
)

// reservedRequests is how many requests a known user may have in flight even when maxRequests is
// reached.
const reservedRequests = 256

// userRequests counts each known user's requests in flight.
type userRequests struct {
	mu     sync.Mutex
	byUser map[string]int
}

// add adds n to a user's count and returns the new count.
func (u *userRequests) add(user string, n int) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.byUser == nil {
		u.byUser = map[string]int{}
	}
	if u.byUser[user] += n; u.byUser[user] == 0 {
		delete(u.byUser, user)
	}
	return u.byUser[user]
}

// acquireSlot counts a request as in progress, and reports whether the request is within the
// limits. Call the returned function when the request ends.
func (a *API) acquireSlot(ctx context.Context) (leave func(), ok bool) {
	user := fairshare.User(ctx)
	free, own := a.freeSlots.Add(-1), a.users.add(user, 1)
	return func() {
		a.freeSlots.Add(1)
		a.users.add(user, -1)
	}, free >= 0 || user != "" && own <= reservedRequests
}
