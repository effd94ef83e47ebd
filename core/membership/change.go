package membership

import (
	"encoding/json"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/simbug"
)

// Op is the operation of a Change.
type Op string

// The operations. Their values are part of the log format.
const (
	AddVoter   Op = "add-voter"
	AddLearner Op = "add-learner"
	Promote    Op = "promote"
	Remove     Op = "remove"
	UpdatePeer Op = "update-peer-urls"
)

// ErrBadChange means that a change cannot be read or names no known operation.
var ErrBadChange = errors.New("membership: unreadable change")

// A Change is a requested membership change. AddVoter and AddLearner need the whole member,
// UpdatePeer needs its ID and peer URLs, and the other operations need only its ID.
type Change struct {
	Op     Op     `json:"op"`
	Member Member `json:"member"`
}

// Marshal encodes the change, so that it can be stored in the Context field of a raft configuration
// change.
func (c Change) Marshal() ([]byte, error) { return json.Marshal(c) }

// UnmarshalChange decodes the output of Marshal.
func UnmarshalChange(b []byte) (Change, error) {
	var c Change
	if err := json.Unmarshal(b, &c); err != nil {
		return Change{}, fmt.Errorf("%w: %w", ErrBadChange, err)
	}
	if _, err := c.raftType(); err != nil {
		return Change{}, err
	}
	return c, nil
}

func (c Change) raftType() (raftpb.ConfChangeType, error) {
	switch c.Op {
	case AddVoter, Promote:
		return raftpb.ConfChangeAddNode, nil
	case AddLearner:
		if simbug.On(simbug.LearnerVotes) {
			return raftpb.ConfChangeAddNode, nil
		}
		return raftpb.ConfChangeAddLearnerNode, nil
	case Remove:
		return raftpb.ConfChangeRemoveNode, nil
	case UpdatePeer:
		return raftpb.ConfChangeUpdateNode, nil
	}
	return 0, fmt.Errorf("%w: operation %q", ErrBadChange, c.Op)
}

// ConfChange returns the raft configuration change for c. The argument is opaque data, which raft
// passes to the state machine unchanged.
func (c Change) ConfChange(context []byte) (*raftpb.ConfChangeV2, error) {
	typ, err := c.raftType()
	if err != nil {
		return nil, err
	}
	id := c.Member.ID
	return &raftpb.ConfChangeV2{
		Changes: []*raftpb.ConfChangeSingle{{Type: &typ, NodeId: &id}},
		Context: context,
	}, nil
}

// Matches reports whether cc and c describe the same change. A mismatch means a bug or corruption,
// and then neither may be applied.
func (c Change) Matches(cc *raftpb.ConfChangeV2) bool {
	typ, err := c.raftType()
	if err != nil || len(cc.GetChanges()) != 1 {
		return false
	}
	one := cc.GetChanges()[0]
	return one.GetType() == typ && one.GetNodeId() == c.Member.ID
}
