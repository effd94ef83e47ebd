package demo

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/sdk"
)

// A member is a server of the cluster.
type member struct {
	*process
	addr      string      // for clients
	hasLeader atomic.Bool // whether it knew a leader when it was last asked
}

// findLeader asks each member for its leader, and returns the one that names itself, or nil.
func (s *site) findLeader(ctx context.Context) (leader *member) {
	for _, m := range s.members {
		status := s.status(ctx, m)
		m.hasLeader.Store(status.Leader != 0)
		if status.Leader != 0 && status.Leader == status.Header.MemberID {
			leader = m
		}
	}
	return leader
}

// status returns a member's status, which is zero if the member does not answer.
func (s *site) status(ctx context.Context, m *member) (status sdk.MemberStatus) {
	if m.running() {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		status, _ = s.store.Status(ctx, m.addr)
	}
	return status
}

// contact returns the member whose address the user sees. It changes only if that member is down.
// It is chosen among the followers, so that killing the leader spares the console.
func (s *site) contact(previous *member) *member {
	if previous != nil && previous.running() {
		return previous
	}
	for _, m := range s.members {
		if m.running() && m != s.leader.Load() {
			return m
		}
	}
	return s.members[0]
}

func (m *member) consoleURL() string { return "http://" + m.addr + console.Path }
