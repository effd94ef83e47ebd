package sweep

import (
	"context"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
)

const (
	// successorNews begins a message to the leader. The user that a machine waits to become follows.
	successorNews = "successor/1:"
	// successorPatience is how long a machine counts as waiting. It tries again every few seconds.
	successorPatience = 15 * time.Second
	// successorTimeout limits the delivery of the message.
	successorTimeout = 400 * time.Millisecond
)

// successors records which names of ephemeral hosts other machines wait for. It is safe for
// concurrent use, and the zero value is empty.
type successors struct {
	asked sync.Map // maps a user to the time of the last attempt
}

// answer handles another member's message. It returns nil for a message of another kind.
func (w *successors) answer(message []byte) []byte {
	user, ok := strings.CutPrefix(string(message), successorNews)
	if !ok {
		return nil
	}
	w.asked.Store(user, time.Now())
	return []byte(successorNews)
}

// waiting returns the users that machines wait to become.
func (w *successors) waiting() (users []string) {
	for user, asked := range w.asked.Range {
		if time.Since(asked.(time.Time)) < successorPatience {
			users = append(users, user.(string))
		} else {
			w.asked.Delete(user)
		}
	}
	return users
}

// noteSuccessor tells the leader that a machine with a valid token waits to become user. It is safe
// for concurrent use.
func (s *Sweeper) noteSuccessor(ctx context.Context, user string) {
	message, leader := []byte(successorNews+user), s.node.Leader()
	if leader == s.node.ID() {
		s.successors.answer(message)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	_, _ = s.node.Query(ctx, leader, message) // the machine tries again
}

// yieldNames ends the suspect time of the hosts that have been absent for long enough, and whose names
// other machines wait for.
func (s *Sweeper) yieldNames(ctx context.Context, v *machine.View) {
	for _, user := range s.successors.waiting() {
		id := v.Auth.Identity(user)
		if id == nil || !s.absent.isLongEnough(id) {
			continue
		}
		for _, lease := range s.absent.expired[id.Number] {
			if s.propose(ctx, machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: lease}) != nil {
				return
			}
			s.log.Info("ended the suspect time of an ephemeral host, because another machine waits for its name",
				"node", id.Name)
		}
	}
}

// endInheritedInstanceDrains ends the drains of instances that an ephemeral host has registered, if
// they were meant for the machine that had its name before.
func (s *Sweeper) endInheritedInstanceDrains(ctx context.Context, v *machine.View) error {
	for ref, node := range s.state.overridden {
		id := v.Auth.Identity(enroll.User(enroll.Agent, node))
		drain := changeOf(v, ref.OverrideKey())
		if id != nil && isDrain(v, drain.key) && isInherited(v, id, drain.rev) &&
			changeOf(v, ref.InstanceKey()).rev > id.Cutoff {
			if err := s.propose(ctx, machine.Txn, deletionOf(drain.rev, drain.key)); err != nil {
				return err
			}
		}
		delete(s.state.overridden, ref)
	}
	return nil
}

// noteOverridden records a newly written instance if it has an override.
func (s *state) noteOverridden(v *machine.View, ref registry.Ref, value []byte) {
	if _, ok := v.KV.Get([]byte(ref.OverrideKey())); !ok {
		return
	}
	if in, err := registry.DecodeInstance(ref, value); err == nil {
		s.overridden[ref] = in.Node
	}
}

// isInherited reports whether a drain with the given revision was meant for the machine that had id's
// name before. A reinstalled host keeps its drains.
func isInherited(v *machine.View, id *enroll.Identity, rev int64) bool {
	g := v.Auth.Grant(id.Token)
	return id.Ephemeral > 0 && id.IsActive() && rev <= id.Cutoff && (g == nil || g.Name == "")
}

// endInheritedDrain ends a drain or maintenance that was meant for the machine that had id's name
// before. It revokes the lease of maintenance, which would otherwise keep the name taken.
func (s *Sweeper) endInheritedDrain(ctx context.Context, v *machine.View, id *enroll.Identity) error {
	key := keyspace.NodeOverrides + id.Name
	r, ok := v.KV.Get([]byte(key))
	switch {
	case !ok || !isInherited(v, id, r.ModRevision()):
		return nil
	case isAbandoned(v, id, r.Lease()):
		return s.propose(ctx, machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: r.Lease()})
	}
	return s.propose(ctx, machine.Txn, deletionOf(r.ModRevision(), key, keyspace.NodeNotes+id.Name))
}
