package member

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

const (
	// questionTimeout limits each question to another member.
	questionTimeout = 400 * time.Millisecond
	// presenceQuestion begins a question to another member, and its answer. The question continues with
	// lease IDs of 8 bytes each, and the answer with those whose holders the member hears.
	presenceQuestion = "presence/1:"
	// askLater is the answer of a member for which many hosts are waiting.
	askLater = "presence/1?"
)

// A marker writes the early marks of package suspicion for the missing hosts of a tracker, and
// deletes the marks of those that are present.
type marker struct {
	node    sweepNode
	journal *journal.Journal
	log     *slog.Logger
	tracker *presenceTracker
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
	if missing, probed := m.tracker.check(time.Now()); probed || len(missing) > 0 {
		missing = missing[:min(len(missing), maxSweepChanges)]
		// A failed write is not repeated, because the evidence would be old by then.
		leases, decided := m.confirm(ctx, missing)
		if decided {
			m.tracker.settle(missing)
		}
		if len(leases) > 0 {
			if err := m.writer().mark(ctx, m.tracker.marksOf(missing, leases)); err != nil {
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
		query, cancel := context.WithTimeout(ctx, questionTimeout)
		answer, err := m.node.Query(query, other.ID, question)
		cancel()
		if string(answer) == askLater {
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
func (t *presenceTracker) answer(question []byte) []byte {
	leases, ok := parseLeases(question)
	if !ok {
		return nil
	}
	if t.crowded() {
		return []byte(askLater)
	}
	answer := []byte(presenceQuestion)
	for _, id := range leases {
		if t.hears(id) {
			answer = binary.BigEndian.AppendUint64(answer, uint64(id))
		}
	}
	return answer
}

func parseLeases(message []byte) (leases []int64, ok bool) {
	message, ok = bytes.CutPrefix(message, []byte(presenceQuestion))
	for ; ok && len(message) >= 8; message = message[8:] {
		leases = append(leases, int64(binary.BigEndian.Uint64(message)))
	}
	return leases, ok
}

// marksOf returns the marks for those of the missing hosts that have one of the leases.
func (t *presenceTracker) marksOf(missing []*trackedHost, leases []int64) map[int64]suspicion.Mark {
	t.mu.Lock()
	defer t.mu.Unlock()
	marks := map[int64]suspicion.Mark{}
	for _, h := range missing {
		if slices.Contains(leases, h.lease) {
			marks[h.lease] = suspicion.Mark{Early: true, Heard: cmp.Or(h.broken, h.heard).UTC()}
		}
	}
	return marks
}

// unmark deletes the early marks of the hosts that this member hears.
func (m *marker) unmark(ctx context.Context) error {
	var changes []sweepChange
	for id, r := range marksIn(m.node.View()) {
		if r.Lease() == id || !m.tracker.hears(id) {
			continue
		}
		if mark := suspicion.Decode(r.Value()); mark.Early && !mark.Overdue {
			changes = append(changes, sweepChange{key: string(r.Key()), rev: r.ModRevision()})
		}
	}
	return m.writer().commitAll(ctx, changes)
}

func (m *marker) writer() *sweeper { return &sweeper{node: m.node, journal: m.journal} }
