package binding

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// The SDK exports these errors. They are defined here because an epoch's context is cancelled with
// them as its cause.
var (
	ErrOtherCluster = errors.New("sdk: another cluster answers")
	ErrSessionLost  = errors.New("sdk: session lost; its lease may have expired")
)

// Identity identifies a cluster by its cluster ID and its history ID, which changes when the
// cluster is restored or replaced. A zero field is unknown.
type Identity struct {
	Cluster uint64       `json:"cluster,omitzero,string"`
	History historyid.ID `json:"history,omitzero"`
	// Mark is a value that is stored in the cluster, and so survives a restore. Only links read one.
	// It tells apart clusters of releases that report no history ID.
	Mark string `json:"-"`
}

// Known reports whether any field of id is known.
func (id Identity) Known() bool { return id != Identity{} }

// Conflicts reports whether id and other differ in a field that is known in both.
func (id Identity) Conflicts(other Identity) bool {
	return id.History.Conflicts(other.History) || differ(id.Cluster, other.Cluster) || differ(id.Mark, other.Mark)
}

// differ reports whether a and b are both known, and not equal.
func differ[T comparable](a, b T) bool {
	var unknown T
	return a != unknown && b != unknown && a != b
}

// Extends reports whether every field that is known in earlier has the same value in id.
func (id Identity) Extends(earlier Identity) bool { return earlier.completedBy(id) == id }

// completedBy returns id with its unknown fields taken from other.
func (id Identity) completedBy(other Identity) Identity {
	id.Cluster, id.Mark = cmp.Or(id.Cluster, other.Cluster), cmp.Or(id.Mark, other.Mark)
	if !id.History.Known() {
		id.History = other.History
	}
	return id
}

// proves reports whether id is enough to show that a member belongs to the cluster that the client
// is bound to. It returns false if the member has not loaded its history ID yet.
func (id Identity) proves(bound Identity) bool {
	return id.Known() && !id.Conflicts(bound) && (id.History.Known() || !bound.History.Known())
}

func (id Identity) String() string {
	switch {
	case !id.History.Known():
		return fmt.Sprintf("cluster %x", id.Cluster)
	case id.Cluster == 0:
		return fmt.Sprintf("history %s", id.History)
	}
	return fmt.Sprintf("cluster %x (history %s)", id.Cluster, id.History)
}

// An Epoch is the period during which a binding stays with one cluster. An Epoch is immutable. If
// the binding later learns the cluster ID or the history ID, it creates a new Epoch that shares the
// old one's context.
type Epoch struct {
	Identity
	// ID is the string form of the History field.
	ID string

	ctx context.Context
	end context.CancelCauseFunc
}

func newEpoch(id Identity) *Epoch {
	e := &Epoch{Identity: id, ID: id.History.String()}
	e.ctx, e.end = context.WithCancelCause(context.Background())
	return e
}

// Context ends when the binding adopts another cluster. Its cause matches [ErrSessionLost] and
// [ErrOtherCluster].
func (e *Epoch) Context() context.Context { return e.ctx }

// Replaced returns the reason why the epoch ended, or nil if it has not.
func (e *Epoch) Replaced() *Mismatch {
	if e.ctx.Err() == nil {
		return nil
	}
	m, _ := errors.AsType[*Mismatch](context.Cause(e.ctx))
	return m
}

// Mismatch is the error for a response from another cluster. It matches [ErrOtherCluster].
type Mismatch struct {
	Bound, Seen Identity
	// Reason says why the other cluster was rejected or adopted.
	Reason string
}

func (m *Mismatch) Error() string {
	if !m.Bound.Known() {
		return fmt.Sprintf("the member belongs to %v; %s", m.Seen, m.Reason)
	}
	if m.Seen.Cluster != 0 && m.Seen.Cluster == m.Bound.Cluster {
		state := "may have been restored or bootstrapped again"
		if m.Seen.History.Conflicts(m.Bound.History) {
			state = fmt.Sprintf("was restored or bootstrapped again (its history ID is %s, expected %s)", m.Seen.History, m.Bound.History)
		}
		return fmt.Sprintf("the member has the expected cluster ID %x, but its cluster %s; %s", m.Seen.Cluster, state, m.Reason)
	}
	return fmt.Sprintf("the member belongs to %v, but this client uses %v; %s", m.Seen, m.Bound, m.Reason)
}

// Is reports whether target is [ErrOtherCluster].
func (m *Mismatch) Is(target error) bool { return target == ErrOtherCluster }
