package registrytest

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Expire expires a lease and waits until the catalog reflects the expiry.
func (s *Store) Expire(id int64) {
	s.mu.Lock()
	s.state.Expire(id)
	s.mu.Unlock()
	s.Settle()
}

// LeaseGrant implements pb.LeaseServer.
func (s *Store) LeaseGrant(_ context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for r.ID == 0 {
		s.leases++
		if _, taken := s.state.Lease(s.leases); !taken {
			r.ID = s.leases
		}
	}
	out, err := s.state.LeaseGrant(r)
	return out, toStatusError(err)
}

// LeaseRevoke implements pb.LeaseServer.
func (s *Store) LeaseRevoke(_ context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, err := s.state.LeaseRevoke(r)
	return out, toStatusError(err)
}

// LeaseTimeToLive implements pb.LeaseServer.
func (s *Store) LeaseTimeToLive(_ context.Context, r *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ttl, there := s.state.Lease(r.GetID())
	if !there {
		return &pb.LeaseTimeToLiveResponse{ID: r.GetID(), TTL: -1}, nil
	}
	return &pb.LeaseTimeToLiveResponse{ID: r.GetID(), TTL: ttl, GrantedTTL: ttl, Keys: s.state.LeaseKeys(r.GetID())}, nil
}

// LeaseKeepAlive implements pb.LeaseServer. The store has no clock, so the response only shows
// whether the lease exists.
func (s *Store) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	r, err := stream.Recv()
	if err != nil {
		return err
	}
	s.mu.Lock()
	ttl, _ := s.state.Lease(r.GetID())
	s.mu.Unlock()
	return stream.Send(&pb.LeaseKeepAliveResponse{ID: r.GetID(), TTL: ttl})
}
