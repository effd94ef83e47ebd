package member

import (
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
)

// sessionUsage measures each user's session records. They are outside the user's prefix quota, and
// a user can write them without an agent, so the leader enforces their limit.
type sessionUsage struct {
	sizes  map[string]int // by record; omits the records that exceed the limit
	totals map[string]int // by owner
	excess map[string]bool
}

func newSessionUsage() sessionUsage {
	return sessionUsage{sizes: map[string]int{}, totals: map[string]int{}, excess: map[string]bool{}}
}

// reload accounts for the current value of a session record. It marks the record as excess if the
// owner's other records leave no room for it.
func (u sessionUsage) reload(v *machine.View, record string) {
	owner := keyspace.SessionOwnerPrefix(record)
	if u.totals[owner] -= u.sizes[record]; u.totals[owner] == 0 {
		delete(u.totals, owner)
	}
	delete(u.sizes, record)
	delete(u.excess, record)
	r, ok := v.KV.Get([]byte(record))
	if !ok || owner == keyspace.SessionsOf("") { // without authentication, there are no users to limit
		return
	}
	size := len(record) + len(r.Value())
	if u.totals[owner]+size > consulstate.MaxUserBytes {
		u.excess[record] = true
		return
	}
	u.sizes[record] = size
	u.totals[owner] += size
}
