package member

import (
	"context"
	"errors"
	"iter"
	"maps"
	"math/rand/v2"
	"net/netip"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

// markSlack is how many seconds an early mark outlives the lease that it marks.
const markSlack = 5

// handleSilence marks overdue hosts, keeps their last instances and removes replaced ones. late must be
// older than v. What fails is due again in a later round.
func (s *sweeper) handleSilence(ctx context.Context, v *machine.View, late renewals, now time.Time) error {
	state := s.state
	var markErr error
	if !now.Before(state.markRetryAt) {
		if markErr = s.markOverdue(ctx, v, late, now); markErr != nil {
			state.markRetryAt = now.Add(sweepRetryAfter)
		}
	}

	state.silences.update(state.hosts.records, late, now)
	maps.DeleteFunc(state.withdrawn, func(ref discovery.Ref, _ int64) bool {
		return changeOf(v, kept.Key(ref)).rev == 0
	})
	keptCount, _ := v.KV.Entries([]byte(keyspace.Kept), []byte(sdk.PrefixEnd(keyspace.Kept)))
	keeps := keptCount > 0 || late.anyExpiring()
	yields := v.Suspects > 0 && !now.Before(state.yieldAt)
	if !keeps && !yields {
		return markErr
	}

	registry, err := s.registry(ctx, state.instancesRev)
	if err != nil {
		return err
	}
	owners := &addressOwners{v, registry, s.journal, map[netip.Addr]map[port]time.Time{}}
	taken := &takeovers{v, registry, late, state.silences, map[serviceTier]bool{}}
	if keeps {
		var plan sweepPlan
		k := keeper{
			sweepState: state, view: v, registry: registry, addresses: owners, takeovers: taken, late: late, now: now,
		}
		k.plan(&plan)
		s.write(ctx, v, &plan, now)
	}
	if yields {
		state.yieldAt = now.Add(time.Duration(v.Suspects) * time.Millisecond) // the search visits each lease
		err = s.removeReplaced(ctx, owners, taken)
	}
	return errors.Join(markErr, err)
}

// removeReplaced removes the expired instances whose ports have been taken, and the expired primaries
// whose standbys have taken over under the policy BestPriorityOnly.
func (s *sweeper) removeReplaced(ctx context.Context, owners *addressOwners, taken *takeovers) error {
	v := owners.view
	for id := range expiredLeases(v) {
		l, _ := v.Leases.Lookup(id)
		for _, key := range v.Leases.Keys(id) {
			kind, ref, _ := discovery.ParseKey(string(key))
			i := owners.registry.Instance(ref.NS, ref.Svc, ref.ID)
			if kind != discovery.KindInstance || i == nil || !i.Suspect {
				continue
			}

			var reason string
			switch at := owners.lastRegistration(&i.Instance); {
			case !at.IsZero() && at.After(lastHeard(v, id, time.Unix(l.Suspect, 0).Add(-s.suspectTime))):
				reason = "a newer instance has its address and port"
			case owners.registry.Service(ref.NS, ref.Svc).Policy.BestPriorityOnly && taken.byStandby(&i.Instance):
				reason = "a standby has taken over"
			default:
				continue
			}

			deletion := deletionOf(changeOf(v, string(key)).rev, ref.InstanceKey(), ref.HealthKey())
			if err := s.propose(ctx, machine.Txn, deletion); err != nil {
				return err
			}
			s.log.Info("removed an expired instance", "instance", ref.String(), "reason", reason)
		}
	}
	return nil
}

// mark writes early marks for the leases that have no mark yet. The marks have a lease of their own,
// so none is left behind if no member deletes it.
func (s *sweeper) mark(ctx context.Context, marks map[int64]suspicion.Mark) error {
	v, own := s.node.View(), &pb.LeaseGrantRequest{ID: 1 + rand.Int64N(1<<62)}
	var changes []sweepChange
	for id, mark := range marks {
		l, _ := v.Leases.Lookup(id)
		own.TTL = max(own.TTL, l.TTL+markSlack)
		changes = append(changes, sweepChange{key: suspectKey(id), value: mark.Encode(), lease: own.ID})
	}

	if err := s.propose(ctx, machine.LeaseGrant, own); err != nil {
		return err
	}
	return s.commitAll(ctx, changes)
}

func suspectKey(lease int64) string {
	return string((&machine.Suspicion{Mark: discovery.SuspectMark}).MarkKey(lease))
}

// marksIn iterates over the suspect leases and their marks.
func marksIn(v *machine.View) iter.Seq2[int64, mvcc.Record] {
	return func(yield func(int64, mvcc.Record) bool) {
		for r := range recordsBelow(v, discovery.SuspectMark) {
			if id, ok := discovery.ParseSuspect(string(r.Key())); ok && !yield(id, r) {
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

// recordsBelow iterates over the keys that have a prefix.
func recordsBelow(v *machine.View, prefix string) iter.Seq[mvcc.Record] {
	return func(yield func(mvcc.Record) bool) {
		// Reading the view's own revision cannot fail.
		_ = v.KV.RangeEach(mvcc.RangeOptions{Key: []byte(prefix), End: []byte(sdk.PrefixEnd(prefix))}, yield)
	}
}
