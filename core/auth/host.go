package auth

import (
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

// Host returns the rules for the user if it is an enrolled agent or stands for that host's local
// programs, and nil otherwise. Write refuses the keys that those rules govern, because it cannot
// check their conditions.
func (a *Access) Host() *keyspace.Host { return a.host }

// IsAgent reports whether the user is an enrolled agent.
func (a *Access) IsAgent() bool { return a.host != nil && a.host.Local == nil }

func (s *State) hostOf(id *enroll.Identity) *keyspace.Host {
	return &keyspace.Host{Node: id.Name, Number: id.Number, Services: s.Resolve(id.Rights).Services, Group: id.Group}
}

// confine turns the access that an agent's roles grant into the agent's access.
func (s *State) confine(id *enroll.Identity, roles *Access) *Access {
	h := s.hostOf(id)
	reads := append(h.Reads(), roles.Readable(interval.From(nil))...)
	return &Access{host: h, read: interval.Union(reads...), write: interval.Union(h.Writes(roles.write)...)}
}

// confineLocal returns the access of a host's local programs, given the permissions of their roles.
func (s *State) confineLocal(id *enroll.Identity, user string, granted []*authpb.Permission) *Access {
	l, _ := enroll.ParseLocalUser(user)
	services := ServicePermissions(s.Resolve(id.Rights).UnixGrant(l.UnixUser).Services)
	h, roles := s.hostOf(id), Granted(append(services, granted...)...)
	h.Local, h.UnixUser = &roles.write, l.UnixUser
	return &Access{host: h, read: roles.read, write: interval.Union(h.Writes(roles.write)...)}
}

// IsHostLease reports whether id is one of the lease IDs of an enrolled agent.
func (s *State) IsHostLease(id int64) bool {
	number, ok := keyspace.LeaseOwner(id)
	if ok {
		_, ok = slices.BinarySearch(s.agentNumbers(), number)
	}
	return ok
}

// A numberIndex holds the sorted numbers of the agents in a table of identities.
type numberIndex struct {
	of      []*enroll.Identity
	numbers []uint32
}

// agentNumbers returns the sorted numbers of the enrolled agents. It caches them by the address of
// the table, which is never modified.
func (s *State) agentNumbers() []uint32 {
	all := s.Identities()
	if len(all) == 0 {
		return nil
	}
	index := s.access.agents.Load()
	if index == nil || len(index.of) != len(all) || &index.of[0] != &all[0] {
		index = &numberIndex{of: all}
		for _, id := range all {
			if id.Kind == enroll.Agent {
				index.numbers = append(index.numbers, id.Number)
			}
		}
		slices.Sort(index.numbers)
		s.access.agents.Store(index)
	}
	return index.numbers
}
