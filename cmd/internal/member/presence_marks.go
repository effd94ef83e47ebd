package member

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"slices"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry/sweep"
)

const (
	// questionTimeout limits each question to another member.
	questionTimeout = 400 * time.Millisecond
	// maxMarks limits the marks of one round.
	maxMarks = 2000
)

// A marker writes the early marks of package suspicion for the missing hosts of a tracker, and
// deletes the marks of those that are present.
type marker struct {
	node    sweep.Node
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
		missing = missing[:min(len(missing), maxMarks)]
		// A failed write is not repeated, because the evidence would be old by then.
		leases, decided := m.confirm(ctx, missing)
		if decided {
			m.tracker.settle(missing)
		}
		if len(leases) > 0 {
			if err := sweep.Mark(ctx, m.node, m.journal, m.tracker.marksOf(missing, leases)); err != nil {
				m.log.Warn("cannot mark the instances of silent hosts as suspect; they get traffic until their leases expire", "hosts", len(leases), "error", err)
			} else {
				m.log.Info("marked the instances of silent hosts as suspect", "hosts", len(leases))
			}
		}
	}
	_ = sweep.Unmark(ctx, m.node, m.journal, m.tracker.hears) // the next round tries again
}

// confirm returns the leases of the missing hosts that have instances and whose holders no member
// hears. It returns none if this member has no quorum, or if the decision must wait for another member.
func (m *marker) confirm(ctx context.Context, missing []*trackedHost) (leases []int64, decided bool) {
	barrier, cancel := context.WithTimeout(ctx, maxPause)
	defer cancel()
	if m.node.ReadBarrier(barrier) != nil {
		m.tracker.doubt(time.Now()) // the next check excuses the hosts that are merely silent
		return nil, false
	}
	v := m.node.View()
	for _, a := range missing {
		if sweep.HoldsInstances(v, a.Lease) && a.authorize(v) == nil {
			leases = append(leases, a.Lease)
		}
	}
	return m.tracker.Unheard(ctx, m.node, leases)
}

// Unheard implements [sweep.Sidecars].
func (t *presenceTracker) Unheard(ctx context.Context, node sweep.Node, leases []int64) (_ []int64, decided bool) {
	leases = slices.DeleteFunc(leases, t.hears)
	question := formatLeases(sweep.PresenceQuery, leases)
	for _, other := range node.View().Members {
		if other.ID == node.ID() || len(leases) == 0 {
			continue
		}
		query, cancel := context.WithTimeout(ctx, questionTimeout)
		answer, err := node.Query(query, other.ID, question)
		cancel()
		if string(answer) == sweep.AskLater {
			return nil, false
		}
		// A member that does not answer deletes the mark later if it hears the host. One whose
		// answer makes no sense may not.
		heard, understood := parseLeases(sweep.PresenceQuery, answer)
		if !understood && err == nil {
			return nil, true
		}
		leases = slices.DeleteFunc(leases, func(id int64) bool { return slices.Contains(heard, id) })
	}
	return slices.DeleteFunc(leases, t.hears), true
}

// answer answers another member's question. It returns nil for a question of another kind.
func (t *presenceTracker) answer(question []byte) []byte {
	leases, ok := parseLeases(sweep.PresenceQuery, question)
	if !ok {
		return nil
	}
	if t.crowded() {
		return []byte(sweep.AskLater)
	}
	return formatLeases(sweep.PresenceQuery, slices.DeleteFunc(leases, func(id int64) bool { return !t.hears(id) }))
}

func formatLeases(prefix string, leases []int64) []byte {
	message := []byte(prefix)
	for _, id := range leases {
		message = binary.BigEndian.AppendUint64(message, uint64(id))
	}
	return message
}

func parseLeases(prefix string, message []byte) (leases []int64, ok bool) {
	message, ok = bytes.CutPrefix(message, []byte(prefix))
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
		if slices.Contains(leases, h.Lease) {
			marks[h.Lease] = suspicion.Mark{Early: true, Heard: cmp.Or(h.broken, h.heard).UTC()}
		}
	}
	return marks
}
