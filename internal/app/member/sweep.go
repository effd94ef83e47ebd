package member

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// The leader's sweep maintains the records of package hostrecord that no agent can write: it marks
// hosts as lost, records vanished services, and deletes old records. It also removes the instances
// of revoked hosts; see sweep_revoked.go. For the names of ephemeral hosts, see
// sweep_ephemeral.go, and for the traffic of silent hosts, sweep_silence.go.
//
// The sweep reads the store's events since its last round, and then compares what it has learnt
// with the current view. Each write is conditional on the revision of the key that it replaces, so
// a deposed leader does no harm. A new leader reads the recent events again. Its predecessor's
// writes are among those events, so it knows which losses are already recorded. It judges each loss
// by the host's record as of that revision and by the later events, never by the current record.

const (
	sweepEvery = 500 * time.Millisecond
	// A new leader reads the events of the last replayTime, but at most replayRevisions.
	replayTime      = 15 * time.Minute
	replayRevisions = 100_000
	// maxSweepChanges limits the changes of one kind in one round.
	maxSweepChanges = 2000
)

// sweepNode is the part of a member that the sweep uses.
type sweepNode interface {
	ID() uint64
	Leader() uint64
	Term() uint64
	View() *machine.View
	ReadBarrier(ctx context.Context) error
	LeaseRemaining(ctx context.Context, id int64) (remaining, granted int64, err error)
	LateRenewals(ctx context.Context, ids []int64) (map[int64]lease.Renewal, error)
	Query(ctx context.Context, member uint64, question []byte) ([]byte, error)
	Propose(ctx context.Context, kind machine.Kind, body []byte, user string, authRevision uint64) (machine.Result, error)
}

// A sweeper runs the sweep while its member is the leader.
type sweeper struct {
	node    sweepNode
	journal *journal.Journal
	log     *slog.Logger
	// registry returns a snapshot of the registry at revision rev or later.
	registry    func(ctx context.Context, rev int64) (*catalog.Snapshot, error)
	suspectTime time.Duration
	limits      sweepLimits
	successors  successors

	term    uint64 // the term that state belongs to
	state   *sweepState
	absent  absences
	retryAt [changeKinds]time.Time
	failing [changeKinds]bool
}

// sweepLimits bounds the number of records. Beyond a limit, the oldest records are deleted.
type sweepLimits struct{ lost, left, vanished int }

var defaultSweepLimits = sweepLimits{lost: 20_000, left: 1000, vanished: 10_000}

func mountSweep(cfg *server.Config, index *lazyCatalog, suspectTime time.Duration) {
	log := cfg.Logger
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		local.Serving()
		s := sweeper{
			node: local.Insight().Node(), journal: &local.Insight().Journal, log: log, suspectTime: suspectTime, limits: defaultSweepLimits,
			registry: func(ctx context.Context, rev int64) (*catalog.Snapshot, error) {
				err := index.await(ctx, rev)
				return index.Snapshot(), err
			},
		}
		local.Insight().AnswerWith(s.successors.answer)
		local.Insight().OnSuccessor(s.noteSuccessor)
		for range retry.Ticks(ctx, sweepEvery) {
			if !local.Insight().ExcusesSilence() { // hosts that wait to connect are not absent, and need the time
				s.absent.skew = local.Insight().ClockSkew()
				s.sweep(ctx, certclock.Now())
			}
		}
		return nil
	})
}

// sweep runs one round.
func (s *sweeper) sweep(ctx context.Context, now time.Time) {
	if s.node.Leader() != s.node.ID() {
		s.state = nil
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	s.releaseNames(ctx, now)
	if term := s.node.Term(); s.state == nil || term != s.term {
		// Leave a store alone that has never held a key of the registry. Otherwise wait until this
		// leader has applied what its predecessor committed.
		if isUnused(s.node.View()) || s.node.ReadBarrier(ctx) != nil {
			return
		}
		v := s.node.View()
		from := max(s.journal.Before(now.Add(-replayTime)), v.KV.Rev()-replayRevisions)
		s.term, s.state = term, newSweepState(v, from, s.limits, s.suspectTime, now)
	}

	late, err := s.lateRenewals(ctx)
	if err != nil {
		return
	}
	v := s.node.View()
	s.state.follow(v, s.journal.Lookup, now)
	if err := errors.Join(s.handleSilence(ctx, v, late, now), s.endInheritedInstanceDrains(ctx, v)); err != nil {
		s.log.Warn("cannot update the traffic of silent or replaced hosts; retrying", "error", err)
	}
	s.evictRevoked(ctx, v, now)
	registry, err := s.registry(ctx, s.state.instancesRev)
	if err != nil {
		return
	}
	if s.state.isDue(now) {
		s.write(ctx, v, s.state.plan(v, registry, now), now)
	}

	var outages sweepPlan // a transaction cannot hold two changes of one key
	s.state.planOutages(&outages, v, registry, s.journal, now)
	s.write(ctx, v, &outages, now)
}

func isUnused(v *machine.View) bool {
	end, _ := interval.Prefix([]byte(linkstate.Reserved)).End()
	live, deleted := v.KV.Entries([]byte(linkstate.Reserved), []byte(end))
	return live+deleted == 0
}
