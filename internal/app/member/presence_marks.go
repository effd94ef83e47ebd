package member

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

const (
	// questionTimeout limits each question to another member.
	questionTimeout = 400 * time.Millisecond
	// crowdAftermath is how long after a crowd a member that does not answer in time is assumed to be
	// busy with the missing hosts.
	crowdAftermath = 15 * time.Second
	// markSlack is how many seconds an early mark outlives the lease that it marks.
	markSlack = 5
	// presenceQuestion begins a question to another member, and its answer. The question continues with
	// lease IDs of 8 bytes each, and the answer with those whose holders the member hears.
	presenceQuestion = "presence/1:"
	// askLater is the answer of a member for which many hosts are waiting.
	askLater = "presence/1?"
)

// markerNode is the part of a member that the marker uses.
type markerNode interface {
	sweepNode
	Query(ctx context.Context, member uint64, question []byte) ([]byte, error)
}

// A marker writes the early marks of package suspicion for the missing hosts of a tracker, and
// deletes the marks of those that are present. The marks have a lease of their own, so none is left
// behind if no member deletes it.
type marker struct {
	node    markerNode
	journal *journal.Journal
	log     *slog.Logger
	tracker *presenceTracker

	lastCrowd time.Time // when this member last had a crowd, or was told of one
}

func (m *marker) run(ctx context.Context) {
	for {
		if m.tracker.isEmpty() {
			select {
			case <-ctx.Done():
			case <-m.tracker.joined:
			}
		}
		began := time.Now()
		if !retry.Sleep(ctx, presenceEvery) {
			return
		}
		if time.Since(began) > maxPause {
			m.tracker.doubt(time.Now())
		}
		m.round(ctx)
	}
}

func (m *marker) round(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if m.tracker.crowded() {
		m.lastCrowd = time.Now()
	}
	if missing, probed := m.tracker.check(time.Now()); probed || len(missing) > 0 {
		missing = missing[:min(len(missing), maxSweepChanges)]
		// A failed write is not repeated, because the evidence would be old by then.
		leases, decided := m.confirm(ctx, missing)
		if decided {
			m.tracker.settle(missing)
		}
		if len(leases) > 0 {
			if err := m.mark(ctx, leases); err != nil {
				m.log.Warn("cannot mark the instances of silent hosts as suspect; they get traffic until their leases expire", "hosts", len(leases), "error", err)
			} else {
				m.log.Info("marked the instances of silent hosts as suspect", "hosts", len(leases))
			}
		}
	}
	_ = m.unmark(ctx) // the next round tries again
}

// confirm returns the leases of the missing hosts that have instances and whose holders no member
// hears. It returns none if this member has no quorum, or if the decision must wait for another member.
func (m *marker) confirm(ctx context.Context, missing []*trackedHost) (leases []int64, decided bool) {
	barrier, cancel := context.WithTimeout(ctx, maxPause)
	defer cancel()
	if m.node.ReadBarrier(barrier) != nil {
		m.tracker.doubt(time.Now())
		return nil, true
	}
	v, question := m.node.View(), []byte(presenceQuestion)
	for _, a := range missing {
		if holdsInstances(v, a.lease) && a.authorize(v) == nil {
			leases, question = append(leases, a.lease), binary.BigEndian.AppendUint64(question, uint64(a.lease))
		}
	}
	for _, other := range v.Members {
		if other.ID == m.node.ID() || len(leases) == 0 {
			continue
		}
		asked := time.Now()
		query, cancel := context.WithTimeout(ctx, questionTimeout)
		answer, err := m.node.Query(query, other.ID, question)
		cancel()
		if string(answer) == askLater {
			m.lastCrowd = time.Now()
			return nil, false
		}
		if err != nil && time.Since(asked) >= questionTimeout && time.Since(m.lastCrowd) < crowdAftermath {
			return nil, false
		}
		// A member that does not answer deletes the mark later if it hears the host. One of an earlier
		// release would not.
		heard, understood := parseLeases(answer)
		if !understood && (err == nil || errors.Is(err, transport.ErrNoQueries)) {
			return nil, true
		}
		leases = slices.DeleteFunc(leases, func(id int64) bool { return slices.Contains(heard, id) })
	}
	return slices.DeleteFunc(leases, m.tracker.hears), true
}

func holdsInstances(v *machine.View, lease int64) bool {
	return slices.ContainsFunc(v.Leases.Keys(lease), func(key []byte) bool { return bytes.HasPrefix(key, []byte(linkstate.Instances)) })
}

// answer answers another member's question. It returns nil for a question of another kind.
func (r *presenceTracker) answer(question []byte) []byte {
	leases, ok := parseLeases(question)
	if !ok {
		return nil
	}
	if r.crowded() {
		return []byte(askLater)
	}
	answer := []byte(presenceQuestion)
	for _, id := range leases {
		if r.hears(id) {
			answer = binary.BigEndian.AppendUint64(answer, uint64(id))
		}
	}
	return answer
}

func parseLeases(message []byte) (leases []int64, ok bool) {
	for message, ok = bytes.CutPrefix(message, []byte(presenceQuestion)); ok && len(message) >= 8; message = message[8:] {
		leases = append(leases, int64(binary.BigEndian.Uint64(message)))
	}
	return leases, ok
}

// mark marks the leases that have no mark yet.
func (m *marker) mark(ctx context.Context, leases []int64) error {
	v, own, value := m.node.View(), &pb.LeaseGrantRequest{ID: 1 + rand.Int64N(1<<62)}, suspicion.Mark{Early: true}.Encode()
	var changes []sweepChange
	for _, id := range leases {
		l, _ := v.Leases.Lookup(id)
		own.TTL = max(own.TTL, l.TTL+markSlack)
		changes = append(changes, sweepChange{key: suspectKey(id), value: value, lease: own.ID})
	}
	if err := proposeAsRoot(ctx, m.node, m.journal, sweepAuthor, machine.LeaseGrant, own); err != nil {
		return err
	}
	return m.write(ctx, changes)
}

func suspectKey(lease int64) string {
	return string((&machine.Suspicion{Mark: discovery.SuspectMark}).MarkKey(lease))
}

// unmark deletes the early marks of the hosts that this member hears.
func (m *marker) unmark(ctx context.Context) error {
	var changes []sweepChange
	marks := mvcc.RangeOptions{Key: []byte(discovery.SuspectMark), End: []byte(sdk.PrefixEnd(discovery.SuspectMark))}
	err := m.node.View().KV.RangeEach(marks, func(r mvcc.Record) bool {
		if id, _ := discovery.ParseSuspect(string(r.Key())); r.Lease() != id && m.tracker.hears(id) && suspicion.Decode(r.Value()).Early {
			changes = append(changes, sweepChange{key: string(r.Key()), rev: r.ModRevision()})
		}
		return true
	})
	return errors.Join(err, m.write(ctx, changes))
}

func (m *marker) write(ctx context.Context, changes []sweepChange) error {
	s := sweeper{node: m.node, journal: m.journal}
	for batch := range slices.Chunk(changes, sweepBatchSize(m.node.View())) {
		if err := s.commit(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}
