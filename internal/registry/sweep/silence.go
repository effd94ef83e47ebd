package sweep

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

// handleSilence marks overdue hosts, keeps their last instances and removes replaced ones. late and
// expiring must be older than v. What fails is due again in a later round.
func (s *Sweeper) handleSilence(ctx context.Context, v *machine.View, late, expiring renewals, now time.Time) error {
	state := s.state
	var markErr error
	if !now.Before(state.markRetryAt) {
		if markErr = s.markOverdue(ctx, v, late, now); markErr != nil {
			state.markRetryAt = now.Add(retryAfter)
		}
	}

	maps.DeleteFunc(state.withdrawn, func(ref registry.Ref, _ int64) bool {
		return changeOf(v, kept.Key(ref)).rev == 0
	})
	stranded := s.findStranded(ctx, v, late, expiring, now)
	keeps := countKept(v) > 0 || late.anyExpiring()
	yields := v.Suspects > 0 && !now.Before(state.yieldAt)
	if !keeps {
		state.spareKept = nil
	}
	if v.Suspects == 0 {
		state.spareExpired = nil
	}
	if !keeps && !yields {
		return markErr
	}

	reg, err := s.registry(ctx, state.instancesRev)
	if err != nil {
		return err
	}
	e := &evidence{view: v, registry: reg, late: late, writeAt: s.journal.Lookup, now: now}
	owners := newAddressOwners(e, state.hosts.records)
	if keeps {
		s.write(ctx, v, state.planKept(e, owners, stranded), now)
	}
	if yields {
		state.yieldAt = now.Add(time.Duration(v.Suspects) * time.Millisecond) // the search visits each lease
		err = s.removeReplaced(ctx, v, state.findReplaced(e, owners))
	}
	return errors.Join(markErr, err)
}

func countKept(v *machine.View) int64 {
	live, _ := v.KV.Entries([]byte(keyspace.Kept), []byte(sdk.PrefixEnd(keyspace.Kept)))
	return live
}

func (s *Sweeper) removeReplaced(ctx context.Context, v *machine.View, replaced []replacement) error {
	for _, r := range replaced {
		key := r.ref.InstanceKey()
		txn := deletionOf(changeOf(v, key).rev, key, r.ref.HealthKey())
		if r.keep != nil {
			put := &pb.PutRequest{Key: []byte(kept.Key(r.ref)), Value: r.keep.Encode()}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		if err := s.propose(ctx, machine.Txn, txn); err != nil {
			return err
		}
		s.log.Info("removed an expired instance", "instance", r.ref.String(), "reason", r.reason)
	}
	return nil
}

// lateRenewals asks the member about the leases of all recorded hosts and of the registrars.
func (s *Sweeper) lateRenewals(ctx context.Context) (renewals, error) {
	ids := slices.Grow(s.sidecarLeases(), len(s.state.hosts.records))
	for _, h := range s.state.hosts.records {
		if h.Lost.IsZero() {
			ids = append(ids, h.Lease)
		}
	}
	if len(ids) == 0 {
		return renewals{}, nil
	}
	return s.node.LateRenewals(ctx, ids)
}

// markOverdue marks the hosts whose renewals are overdue, and deletes such marks after a renewal.
func (s *Sweeper) markOverdue(ctx context.Context, v *machine.View, late renewals, now time.Time) error {
	var renewed []keyChange
	for id, deletion := range s.state.excuses.follow(v, late, now) {
		if s.isRenewed(ctx, id) {
			renewed = append(renewed, deletion)
		}
	}
	if err := s.commitAll(ctx, renewed); err != nil {
		return err
	}

	sidecars := s.sidecarLeases()
	marks := s.state.overdueMarks(v, late, sidecars, s.journal.Absences(), now)
	s.spareHeard(ctx, marks, sidecars)
	if len(marks) == 0 {
		return nil
	}
	if !s.membersKeepUp(ctx, v) {
		s.state.excuses.trouble = now
		return nil
	}
	s.log.Info("marking the instances of hosts with overdue renewals as suspect", "hosts", len(marks))
	return Mark(ctx, s.node, s.journal, marks)
}

func (s *Sweeper) sidecarLeases() []int64 {
	if s.sidecars == nil {
		return nil
	}
	return s.sidecars.SidecarLeases()
}

// spareHeard deletes the marks of the registrars that a member hears. They are only paused, which says
// nothing about their programs.
func (s *Sweeper) spareHeard(ctx context.Context, marks map[int64]suspicion.Mark, sidecars []int64) {
	overdue := slices.DeleteFunc(sidecars, func(id int64) bool { return !marks[id].Overdue })
	if len(overdue) == 0 {
		return
	}
	unheard, _ := s.sidecars.Unheard(ctx, s.node, slices.Clone(overdue))
	for _, id := range overdue {
		if !slices.Contains(unheard, id) {
			delete(marks, id)
		}
	}
}

// isRenewed reports whether a lease was renewed recently or has ended. No host record need name it.
func (s *Sweeper) isRenewed(ctx context.Context, id int64) bool {
	late, err := s.node.LateRenewals(ctx, []int64{id})
	return err == nil && len(late) == 0
}

// maxAnswerDelay is how soon the other members must answer to count as keeping up.
const maxAnswerDelay = time.Second

// membersKeepUp reports whether the members that are in contact answer promptly. Otherwise a renewal
// may be waiting at one of them.
func (s *Sweeper) membersKeepUp(ctx context.Context, v *machine.View) bool {
	absent := map[uint64]bool{s.node.ID(): true}
	for _, absence := range s.journal.Absences() {
		absent[absence.Member] = absent[absence.Member] || time.Since(absence.To) < maxAnswerDelay
	}

	ctx, cancel := context.WithTimeout(ctx, maxAnswerDelay)
	defer cancel()
	for _, other := range v.Members {
		if absent[other.ID] {
			continue
		}
		if answer, _ := s.node.Query(ctx, other.ID, []byte(PresenceQuery)); string(answer) == AskLater {
			return false
		}
	}
	return ctx.Err() == nil && s.node.ReadBarrier(ctx) == nil
}

// recordsBelow iterates over the keys that have a prefix.
func recordsBelow(v *machine.View, prefix string) iter.Seq[mvcc.Record] {
	return func(yield func(mvcc.Record) bool) {
		// Reading the view's own revision cannot fail.
		_ = v.KV.RangeEach(mvcc.RangeOptions{Key: []byte(prefix), End: []byte(sdk.PrefixEnd(prefix))}, yield)
	}
}
