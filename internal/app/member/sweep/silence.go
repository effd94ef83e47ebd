package sweep

import (
	"context"
	"errors"
	"iter"
	"maps"
	"net/netip"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

// handleSilence marks overdue hosts, keeps their last instances and removes replaced ones. late must be
// older than v. What fails is due again in a later round.
func (s *Sweeper) handleSilence(ctx context.Context, v *machine.View, late renewals, now time.Time) error {
	state := s.state
	var markErr error
	if !now.Before(state.markRetryAt) {
		if markErr = s.markOverdue(ctx, v, late, now); markErr != nil {
			state.markRetryAt = now.Add(retryAfter)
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
		var plan plan
		k := keeper{
			state: state, view: v, registry: registry, addresses: owners, takeovers: taken, late: late, now: now,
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
func (s *Sweeper) removeReplaced(ctx context.Context, owners *addressOwners, taken *takeovers) error {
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

// recordsBelow iterates over the keys that have a prefix.
func recordsBelow(v *machine.View, prefix string) iter.Seq[mvcc.Record] {
	return func(yield func(mvcc.Record) bool) {
		// Reading the view's own revision cannot fail.
		_ = v.KV.RangeEach(mvcc.RangeOptions{Key: []byte(prefix), End: []byte(sdk.PrefixEnd(prefix))}, yield)
	}
}
