package spec

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const maxLeaseTTL = 9_000_000_000

// LeaseGrant adds a lease. The request must carry its ID.
func (s *State) LeaseGrant(r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	switch {
	case r.ID == 0:
		return nil, rpctypes.ErrLeaseNotFound
	case r.TTL > maxLeaseTTL:
		return nil, rpctypes.ErrLeaseTTLTooLarge
	}
	if _, ok := s.leases[r.ID]; ok {
		return nil, rpctypes.ErrLeaseExist
	}
	s.leases[r.ID] = max(r.TTL, s.MinLeaseTTL)
	return &pb.LeaseGrantResponse{Header: s.header(), ID: r.ID, TTL: s.leases[r.ID]}, nil
}

// LeaseRevoke removes a lease and its keys.
func (s *State) LeaseRevoke(r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	if _, ok := s.leases[r.ID]; !ok {
		return nil, rpctypes.ErrLeaseNotFound
	}
	s.Expire(r.ID)
	return &pb.LeaseRevokeResponse{Header: s.header()}, nil
}

// Expire removes the given leases and their keys in one revision. It skips unknown leases.
func (s *State) Expire(ids ...int64) {
	c := change{s: s}
	for _, id := range ids {
		for _, key := range s.LeaseKeys(id) {
			c.delete(key)
		}
		delete(s.leases, id)
		delete(s.suspects, id)
	}
	c.commit()
}

// Suspect keeps expired leases until the given Unix time instead of revoking them. Such a lease is
// called suspect. A time of 0 returns suspect leases to normal. A lease is kept only if it has keys
// and each key has one of the given prefixes. Each suspect lease gets a marker key. Puts treat a
// suspect lease as not found.
func (s *State) Suspect(until int64, below []string, mark func(id int64) (key, value []byte), ids ...int64) {
	c := change{s: s}
	for _, id := range ids {
		keys := s.LeaseKeys(id)
		elsewhere := func(key []byte) bool {
			return !slices.ContainsFunc(below, func(p string) bool { return bytes.HasPrefix(key, []byte(p)) })
		}
		_, exists := s.leases[id]
		key, value := mark(id)
		switch _, suspect := s.suspects[id]; {
		case !exists:
		case until == 0 && suspect:
			delete(s.suspects, id)
			c.deleteRange(&pb.DeleteRangeRequest{Key: key})
		case until != 0 && !suspect && len(keys) > 0 && !slices.ContainsFunc(keys, elsewhere):
			s.suspects[id] = until
			c.put(&pb.PutRequest{Key: key, Value: value, Lease: id})
		}
	}
	c.commit()
}

// Suspects maps the ID of each suspect lease to the Unix time until which the lease is kept. The
// caller must not modify the map.
func (s *State) Suspects() map[int64]int64 { return s.suspects }

// Lease returns the TTL of a lease and reports whether the lease exists.
func (s *State) Lease(id int64) (ttl int64, ok bool) {
	ttl, ok = s.leases[id]
	return ttl, ok
}

// LeaseKeys returns the keys attached to a lease, in order.
func (s *State) LeaseKeys(id int64) [][]byte {
	var keys [][]byte
	for _, kv := range s.keys {
		if id != 0 && kv.Lease == id {
			keys = append(keys, kv.Key)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

// Leases returns the TTLs of all leases by ID. The caller must not modify the map.
func (s *State) Leases() map[int64]int64 { return s.leases }
