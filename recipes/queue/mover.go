package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// moverLen is the number of items that one transaction of a mover moves. An item takes up to three
// of the 128 operations that members allow by default.
const moverLen = 40

// A mover cancels or expedites items in batches.
type mover struct {
	*Queue
	to    string           // ready or nowhere
	from  []State          // an item in another state stays
	found map[string]State // by ID, for the items that it has moved or that stay
	lost  []string         // the IDs of the items whose keys it has to locate

	unreadable error // names the first item that has stayed because it cannot be read
}

// run moves the items at the given keys, and the lost ones. An unreadable item stops no other.
func (m *mover) run(ctx context.Context, keys []string) error {
	for {
		if err := m.moveKeys(ctx, keys); err != nil || len(m.lost) == 0 {
			return cmp.Or(err, m.unreadable)
		}

		var err error
		switch keys, err = m.locate(ctx, m.lost); {
		case err == nil:
			m.lost = nil
		case errors.Is(err, sdk.ErrCompacted):
			keys = nil
		default:
			return err
		}
	}
}

func (m *mover) moveKeys(ctx context.Context, keys []string) error {
	slices.Sort(keys) // this brings the items of each delay together
	for limit := moverLen; len(keys) > 0; {
		n := min(limit, len(keys))
		steps, left, err := m.plan(ctx, keys[:n])
		if err != nil {
			return err
		}

		failed, err := m.commit(ctx, steps)
		if outcome.TooLarge(err) && n > 1 {
			limit = n / 2
		} else if err != nil {
			return err
		}
		left = slices.Sorted(slices.Values(append(left, failed...)))
		keys = keys[n-len(left):]
		copy(keys, left)
	}
	return nil
}

// A step is the nested transaction that makes all of its moves, or none.
type step struct {
	moves []plannedMove
	txn   sdk.Txn
}

// A plannedMove is a move with the state in which its item was found.
type plannedMove struct {
	move
	found State
	rev   int64 // the revision at which the item was read
}

// A holder has the keys that decide the state of the items in one folder under held/.
type holder struct {
	marker, counter sdk.KV // the counter is that of [Queue.withdrawals]
	isOwned         bool   // the marker exists
	isPresent       bool
	items           int64
}

// plan returns one step for each running delay and for each other item that must move, and the keys
// that must wait for another transaction.
func (m *mover) plan(ctx context.Context, keys []string) (steps []step, later []string, err error) {
	items, holders, err := m.read(ctx, keys)
	if err != nil {
		return nil, nil, err
	}

	delayed := map[string][]plannedMove{}
	for i, key := range keys {
		kv, exists := items[i].First()
		if !exists {
			m.lost = append(m.lost, base(key))
			continue
		}
		p := plannedMove{from: kv, to: m.to, rev: items[i].Header.Revision}
		if p.state, err = decode(kv); err != nil && m.to != nowhere { // an unreadable item can be deleted
			m.unreadable = cmp.Or(m.unreadable, err)
			continue
		}

		switch p.found, p.owner = m.stateOf(kv, holders[dir(key)]); {
		case !slices.Contains(m.from, p.found):
			m.found[base(key)] = p.found
		case p.found == StateDelayed:
			delayed[dir(key)] = append(delayed[dir(key)], p)
		default:
			steps = append(steps, step{moves: []plannedMove{p}})
		}
	}

	for folder, moves := range delayed {
		txn, n := m.withdraw(holders[folder], int64(len(moves)))
		steps = append(steps, step{moves[:n], txn})
		for _, p := range moves[n:] {
			later = append(later, p.from.Key)
		}
	}
	return steps, later, nil
}

// read reads the keys, which are sorted, and the holders of their folders.
func (m *mover) read(ctx context.Context, keys []string) ([]sdk.GetResult, map[string]holder, error) {
	var reads, holderReads []sdk.Op
	var folders []string
	for i, key := range keys {
		reads = append(reads, sdk.OpGet(key))
		if strings.HasPrefix(key, m.key(held)) && (i == 0 || dir(key) != dir(keys[i-1])) {
			// The count comes last, so that it holds while the marker and the counter are unchanged.
			marker := m.markerOf(key)
			folders = append(folders, dir(key))
			holderReads = append(holderReads, sdk.OpGet(m.key(marks, marker)), sdk.OpGet(m.key(present, marker)),
				sdk.OpGet(m.withdrawals(marker)), count(dir(key)))
		}
	}
	results, err := m.readAll(ctx, append(reads, holderReads...))
	if err != nil {
		return nil, nil, err
	}

	holders := map[string]holder{}
	for i, folder := range folders {
		r := results[len(keys)+4*i:]
		h := holder{isPresent: r[1].Count > 0, items: r[3].Count}
		h.marker, h.isOwned = r[0].First()
		h.counter, _ = r[2].First()
		holders[folder] = h
	}
	return results[:len(keys)], holders, nil
}

// stateOf returns the state of the item with the given key. For an orphan, it also returns the key
// whose absence makes it one.
func (q *Queue) stateOf(kv sdk.KV, h holder) (_ State, owner string) {
	if !strings.HasPrefix(kv.Key, q.key(held)) {
		return stateAt(dir(kv.Key)[len(q.prefix):]), ""
	}

	switch marker := q.markerOf(kv.Key); {
	case !h.isOwned:
		owner = q.key(marks, marker)
	case isOffer(kv.Key) && !h.isPresent:
		owner = q.key(present, marker)
	case strings.HasPrefix(marker, working):
		return StateClaimed, ""
	default:
		return StateDelayed, ""
	}
	m, _ := q.orphaned(kv) // it can fail only for an unreadable item
	return stateAt(m.to), owner
}

// commit sends the steps in one transaction, and returns the keys of the items that it has not moved.
func (m *mover) commit(ctx context.Context, steps []step) (failed []string, err error) {
	if len(steps) == 0 {
		return nil, nil
	}
	var all sdk.Txn
	for _, s := range steps {
		for _, p := range s.moves {
			t := m.moveTxn(p.move)
			s.txn.If, s.txn.Then = append(s.txn.If, t.If...), append(s.txn.Then, t.Then...)
		}
		all.Then = append(all.Then, sdk.OpTxn(s.txn))
	}

	r, doubt, refusal := outcome.Txn(ctx, m.client, all)
	if errors.Is(refusal, sdk.ErrLeaseNotFound) { // a delay has just ended
		refusal = nil
	}
	for i, s := range steps {
		for _, p := range s.moves {
			moved := i < len(r.Results) && r.Results[i].Txn.Succeeded
			if !moved && doubt && refusal == nil {
				if moved, err = m.resolveMove(ctx, p); err != nil {
					return nil, err
				}
			}
			if moved {
				m.found[base(p.from.Key)] = p.found
			} else {
				failed = append(failed, p.from.Key)
			}
		}
	}
	return failed, refusal
}

// stateAt returns the state of the items under ready/ or dead/.
func stateAt(place string) State {
	if place == dead {
		return StateDead
	}
	return StateReady
}

// withdrawals returns the key whose version counts the items that have left a delay before its end.
func (q *Queue) withdrawals(marker string) string { return q.key(withdrawn, marker, "/count") }

// withdraw returns how many of k items one transaction may take from a running delay, and what that
// transaction must include. It keeps the counts true on which orphans.go relies.
func (q *Queue) withdraw(h holder, k int64) (_ sdk.Txn, allowed int64) {
	key := q.withdrawals(h.marker.Key[len(q.key(marks)):])
	// Whatever changes the number of items writes one of these two keys.
	t := sdk.Txn{If: []sdk.Cmp{
		sdk.CmpMod(h.marker.Key, "=", h.marker.ModRevision), sdk.CmpMod(key, "=", h.counter.ModRevision),
	}}
	if k >= h.items {
		// The lease stays, because a producer may be about to use it.
		t.Then = []sdk.Op{sdk.OpDelete(h.marker.Key), sdk.OpDelete(key)}
		return t, k
	}

	// A transaction counts as one withdrawal, and the delay must keep at least as many items as its
	// marker has had writes less withdrawals.
	t.Then = []sdk.Op{sdk.OpPut(key, nil, sdk.WithLease(h.marker.Lease))}
	return t, max(1, min(k, h.items-(h.marker.Version-h.counter.Version)+1))
}

// resolveMove finds out whether a move took place whose response was lost, and whose repetition has
// failed. A consumer may have claimed and acked the item instead, so it consults the history.
func (q *Queue) resolveMove(ctx context.Context, p plannedMove) (moved bool, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w: item %s: %w", sdk.ErrUnknownOutcome, base(p.from.Key), err)
		}
	}()
	r, err := q.client.Get(ctx, p.from.Key, sdk.WithKeysOnly())
	if kv, _ := r.First(); err != nil || kv.ModRevision == p.from.ModRevision {
		return false, err
	}

	for b, err := range q.client.Watch(ctx, p.from.Key, sdk.WithRev(p.rev+1)) {
		if err != nil {
			return false, err
		}
		if len(b.Events) == 0 {
			continue
		}
		// The first change was the move if it left the item at its destination.
		key, want := q.key(p.to, base(p.from.Key)), int64(1)
		if p.to == nowhere {
			key, want = q.key(items, base(p.from.Key)), 0
		}
		r, err := q.client.Get(ctx, key, sdk.WithCountOnly(), sdk.WithRev(b.Events[0].KV.ModRevision))
		return err == nil && r.Count == want, err
	}
	return false, context.Cause(ctx)
}
