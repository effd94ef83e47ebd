package server

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v2http"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/base/onelevel"
)

// mountV2 serves etcd's v2 API.
func (s *Server) mountV2() error {
	conn, err := s.dialInternal("v2")
	if err != nil {
		return err
	}
	// Calls on this connection always have the identity of the internal "v2" component, never that
	// of the client whose request is being served.
	own, err := grpc.NewClient("passthrough:///in-process",
		grpc.WithContextDialer(s.InProcess().Dial(access.Part{Name: "v2", Reads: "/"})), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	s.internalConns = append(s.internalConns, own)
	return v2http.New(v2http.Config{
		Conn: conn, Own: own, ClusterID: s.node.ClusterID(),
		Status: s.statusV2, Followers: &s.followers, Peek: s.peekKeys,
	}).Register(s.router.Mount)
}

func (s *Server) peekKeys(key, end string, limit int64) onelevel.Page {
	// A read of the current revision in key order cannot fail.
	res, _ := s.node.View().KV.Range(mvcc.RangeOptions{Key: []byte(key), End: []byte(end), Limit: limit})
	page := onelevel.Page{Keys: make([]string, len(res.KVs)), Count: res.Count}
	for i, r := range res.KVs {
		page.Keys[i] = string(r.Key())
	}
	return page
}

func (s *Server) statusV2() v2http.Status {
	now := s.node.Status()
	return v2http.Status{
		ID: now.ID, Leader: now.Leader, Applied: now.AppliedIndex, Name: s.cfg.Name,
		Removed: s.node.View().RemovedMembers, Expired: int64(now.LeasesExpired),
	}
}

// recordFollowerStats extends the callbacks in m to also update the v2 follower statistics in f.
func recordFollowerStats(m *node.Metrics, f *v2http.Followers) {
	answered, lost := m.PeerRoundTrip, m.Peers.Lost
	m.PeerRoundTrip = func(peer uint64, d time.Duration) {
		answered(peer, d)
		f.Answered(peer, d)
	}
	m.Peers.Lost = func(peer uint64) {
		lost(peer)
		f.Lost(peer)
	}
}
