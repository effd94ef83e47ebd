package consul

import (
	"context"
	"sync"

	"github.com/musterhq/muster/internal/fairshare"
)

// reservedRequests is how many requests a known user may have under way although others have used
// up maxRequests.
const reservedRequests = 256

// userRequests counts the requests under way of each known user.
type userRequests struct {
	mu     sync.Mutex
	byUser map[string]int
}

// add changes the count of a user and returns it.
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

// takeRoom counts a request until leave is called, and reports whether there is room for it.
func (a *API) takeRoom(ctx context.Context) (leave func(), ok bool) {
	user := fairshare.User(ctx)
	free, own := a.room.Add(-1), a.users.add(user, 1)
	return func() {
		a.room.Add(1)
		a.users.add(user, -1)
	}, free >= 0 || user != "" && own <= reservedRequests
}
