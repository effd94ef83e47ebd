package auth

import (
	"slices"

	"github.com/musterhq/muster/internal/enroll"
	"github.com/musterhq/muster/internal/hostrule"
	"github.com/musterhq/muster/internal/interval"
)

// Host returns the rules for the user if it is an enrolled agent, and nil otherwise. For an agent,
// Write refuses the keys that those rules govern, because it cannot check their conditions.
func (a *Access) Host() *hostrule.Host { return a.host }

// confine turns the access that an agent's roles grant into the agent's access.
func confine(id *enroll.Identity, roles *Access) *Access {
	h := &hostrule.Host{Node: id.Name, Number: id.Number, Services: id.Services}
	reads := append(h.Reads(), roles.Readable(interval.From(nil))...)
	return &Access{host: h, read: interval.Union(reads...), write: interval.Union(h.Writes(roles.write)...)}
}

// IsHostLease reports whether id is one of the lease IDs of an enrolled agent.
func (s *State) IsHostLease(id int64) bool {
	number, ok := hostrule.LeaseOwner(id)
	return ok && slices.ContainsFunc(s.Identities(), func(i *enroll.Identity) bool { return i.Number == number && i.Kind == enroll.Agent })
}
