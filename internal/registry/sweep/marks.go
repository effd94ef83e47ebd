package sweep

import (
	"bytes"
	"context"
	"iter"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

const (
	// PresenceQuery begins a question to another member, and its answer. The question continues with
	// lease IDs of 8 bytes each, and the answer with those whose holders the member hears.
	PresenceQuery = "presence/1:"
	// AskLater is the answer of a member for which many hosts are waiting.
	AskLater = "presence/1?"
)

// markSlack is how many seconds an early mark outlives the lease that it marks.
const markSlack = 5

// Mark writes early marks for the leases that have no mark yet. The marks have a lease of their own,
// so none is left behind if no member deletes it.
func Mark(ctx context.Context, node Node, j *journal.Journal, marks map[int64]suspicion.Mark) error {
	w := writer{node, j}
	v, own := node.View(), &pb.LeaseGrantRequest{ID: keyspace.LongLeaseID(rand.Int64N(1 << 62))}
	var changes []keyChange
	for id, mark := range marks {
		l, _ := v.Leases.Lookup(id)
		own.TTL = max(own.TTL, l.TTL+markSlack)
		changes = append(changes, keyChange{key: suspectKey(id), value: mark.Encode(), lease: own.ID})
	}

	if err := w.propose(ctx, machine.LeaseGrant, own); err != nil {
		return err
	}
	return w.commitAll(ctx, changes)
}

// Unmark deletes the early marks of the hosts that this member hears.
func Unmark(ctx context.Context, node Node, j *journal.Journal, hears func(lease int64) bool) error {
	var changes []keyChange
	for id, r := range marksIn(node.View()) {
		if r.Lease() == id || !hears(id) {
			continue
		}
		if mark := suspicion.Decode(r.Value()); mark.Early && !mark.Overdue {
			changes = append(changes, keyChange{key: string(r.Key()), rev: r.ModRevision()})
		}
	}
	return writer{node, j}.commitAll(ctx, changes)
}

// HoldsInstances reports whether an instance is attached to a lease.
func HoldsInstances(v *machine.View, lease int64) bool {
	return slices.ContainsFunc(v.Leases.Keys(lease), func(key []byte) bool { return bytes.HasPrefix(key, []byte(linkstate.Instances)) })
}

func suspectKey(lease int64) string {
	return string((&machine.Suspicion{Mark: registry.SuspectMark}).MarkKey(lease))
}

// marksIn iterates over the suspect leases and their marks.
func marksIn(v *machine.View) iter.Seq2[int64, mvcc.Record] {
	return func(yield func(int64, mvcc.Record) bool) {
		for r := range recordsBelow(v, registry.SuspectMark) {
			if id, ok := registry.ParseSuspect(string(r.Key())); ok && !yield(id, r) {
				return
			}
		}
	}
}

// expiredLeases iterates over the leases that are in their suspect time.
func expiredLeases(v *machine.View) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for id := range marksIn(v) {
			if l, _ := v.Leases.Lookup(id); l.Suspect != 0 && !yield(id) {
				return
			}
		}
	}
}
