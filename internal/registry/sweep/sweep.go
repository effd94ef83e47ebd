package sweep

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

const (
	roundEvery = 500 * time.Millisecond
	// A new leader reads the events of the last replayTime, but at most replayRevisions.
	replayTime      = 15 * time.Minute
	replayRevisions = 100_000
	// maxChanges limits the changes of one kind in one round.
	maxChanges = 2000
)

// Node is the part of a member that the sweep uses.
type Node interface {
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

// Sidecars knows the registrars that connect directly to members. They have no host records.
type Sidecars interface {
	// SidecarLeases returns their leases.
	SidecarLeases() []int64
	// Unheard removes the leases whose holders are in contact with a member. It returns none, and false,
	// if the decision must wait for a member.
	Unheard(ctx context.Context, node Node, leases []int64) (_ []int64, decided bool)
}

// A Sweeper runs the sweep while its member is the leader.
type Sweeper struct {
	writer
	log         *slog.Logger
	registry    Registry
	sidecars    Sidecars // may be nil
	suspectTime time.Duration
	limits      limits
	successors  successors

	term    uint64 // the term that state belongs to
	state   *state
	absent  absences
	retryAt [changeKinds]time.Time
	failing [changeKinds]bool
}

// limits bounds the number of records. Beyond a limit, the oldest records are deleted.
type limits struct{ lost, left, vanished int }

var defaultLimits = limits{lost: 20_000, left: 1000, vanished: 10_000}

// A Registry returns a snapshot of the registry at revision rev or later.
type Registry = func(ctx context.Context, rev int64) (*catalog.Snapshot, error)

// New returns a sweeper that does nothing until [Sweeper.Round] is called.
func New(node Node, j *journal.Journal, log *slog.Logger, registry Registry, suspectTime time.Duration) *Sweeper {
	return &Sweeper{
		writer: writer{node, j}, log: log, registry: registry, suspectTime: suspectTime, limits: defaultLimits,
	}
}

// Mount adds the sweep to a member's background tasks.
func Mount(cfg *server.Config, registry Registry, sidecars Sidecars, suspectTime time.Duration) {
	log := cfg.Logger
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		local.Serving()
		s := New(local.Insight().Node(), &local.Insight().Journal, log, registry, suspectTime)
		s.sidecars = sidecars
		local.Insight().AnswerWith(s.successors.answer)
		local.Insight().OnSuccessor(s.noteSuccessor)
		for range retry.Ticks(ctx, roundEvery) {
			if !local.Insight().ExcusesSilence() { // hosts that wait to connect are not absent, and need the time
				s.absent.skew = local.Insight().ClockSkew()
				s.Round(ctx, certclock.Now())
			}
		}
		return nil
	})
}

// Round applies all rules once. It must not be called concurrently.
func (s *Sweeper) Round(ctx context.Context, now time.Time) {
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
		s.term, s.state = term, newState(v, from, s.limits, s.suspectTime, now)
	}

	late, err := s.lateRenewals(ctx)
	if err != nil {
		return
	}
	expiring, err := s.expiringProgramLeases(ctx)
	if err != nil {
		return
	}
	v := s.node.View()
	s.state.follow(v, s.journal.Lookup, now)
	err = errors.Join(s.handleSilence(ctx, v, late, expiring, now), s.endInheritedInstanceDrains(ctx, v))
	if err != nil {
		s.log.Warn("cannot update the traffic of silent or replaced hosts; retrying", "error", err)
	}
	s.evictRevoked(ctx, v, now)
	registry, err := s.registry(ctx, s.state.instancesRev)
	if err != nil {
		return
	}
	if s.state.hosts.findReplacements(v, registry, s.journal.Lookup) {
		s.state.changed = true
	}
	if s.state.isDue(now) {
		s.write(ctx, v, s.state.plan(v, registry, now), now)
	}

	var outages plan // a transaction cannot hold two changes of one key
	s.state.planOutages(&outages, v, registry, s.journal, now)
	s.state.passed.plan(&outages, v, registry, now)
	s.write(ctx, v, &outages, now)
}

func isUnused(v *machine.View) bool {
	end, _ := interval.Prefix([]byte(linkstate.Reserved)).End()
	live, deleted := v.KV.Entries([]byte(linkstate.Reserved), []byte(end))
	return live+deleted == 0
}
