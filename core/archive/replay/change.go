package replay

import (
	"time"

	"github.com/musterhq/muster/core/mvcc"
)

// A Change is a command that changed the cluster's keys, leases, accounts, limits or members.
type Change struct {
	Timeline string
	// Revision is the store's revision after the change. Only a change of keys raises it.
	Revision int64
	// Time is the leader's time. It decreases only by more than [moment.Skew], after a clock was
	// wrong; smaller steps back are levelled.
	Time time.Time
	User string // empty without authentication, and for the cluster's own commands
	// Action is a phrase such as "put", "lease expire" or "user grant-role".
	Action string
	// Detail names what the action applied to, apart from keys. It holds no secret and no value.
	Detail string
	// Events are the changes of keys. They alias the replay's memory.
	Events []mvcc.Event
}
