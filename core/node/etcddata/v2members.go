package etcddata

import (
	"encoding/json"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The directories of etcd's membership records. Each write there takes an index of the v2 store, and
// the names of in-order keys depend on that index, so the replay must reject what etcd rejected.
const (
	v2Members = "/0/members"
	v2Removed = "/0/removed_members"
)

// raftAttributes is a member's record, and the context of a membership change.
type raftAttributes struct {
	PeerURLs  []string `json:"peerURLs"`
	IsLearner bool     `json:"isLearner,omitempty"`
	IsPromote bool     `json:"isPromote,omitempty"`
}

// members returns the records of the members by their hexadecimal IDs.
func (s *v2Store) members() map[string]raftAttributes {
	members := map[string]raftAttributes{}
	for id := range s.dir(v2Members, false) {
		var a raftAttributes
		if n := s.node(v2Members + "/" + id + "/raftAttributes"); n != nil {
			_ = json.Unmarshal([]byte(n.Value), &a) // etcd would not have started with a bad record
		}
		members[id] = a
	}
	return members
}

// changeMembers applies a membership change, unless etcd rejected it.
func (s *v2Store) changeMembers(data []byte) {
	var c raftpb.ConfChange
	if proto.Unmarshal(data, &c) != nil {
		return
	}
	var next raftAttributes
	_ = json.Unmarshal(c.GetContext(), &next) // a removal has no context

	id, members := fmt.Sprintf("%x", c.GetNodeId()), s.members()
	old, exists := members[id]
	urlTaken, hasLearner := false, false
	for _, m := range members {
		hasLearner = hasLearner || m.IsLearner
		for _, url := range m.PeerURLs {
			urlTaken = urlTaken || slices.Contains(next.PeerURLs, url)
		}
	}
	// The limit is one learner, unless a flag has raised it, which only the outcome shows.
	tooManyLearners := next.IsLearner && hasLearner && !slices.Contains(s.knownMembers, c.GetNodeId())

	switch kind := c.GetType(); {
	case s.node(v2Removed+"/"+id) != nil:
	case kind == raftpb.ConfChangeRemoveNode:
		if exists {
			delete(s.dir(v2Members, false), id)
			s.CurrentIndex++
			s.put(v2Removed+"/"+id, &message{})
		}
	case kind == raftpb.ConfChangeUpdateNode:
		if exists && !urlTaken {
			s.putMember(id, next)
		}
	case next.IsPromote:
		if old.IsLearner {
			s.putMember(id, raftAttributes{PeerURLs: old.PeerURLs})
		}
	case !exists && !urlTaken && !tooManyLearners:
		s.putMember(id, next)
	}
}

func (s *v2Store) putMember(id string, a raftAttributes) {
	var r message
	r[v2Value].Bytes, _ = json.Marshal(a) // strings always marshal
	s.put(v2Members+"/"+id+"/raftAttributes", &r)
}
