package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Cancel deletes the items with the given IDs, unless they are claimed. It returns the state in
// which it found each item, even with an error, and ignores unknown IDs. An item that it has found
// ready, delayed or dead is never delivered afterwards. If some are claimed, it cancels the others
// and returns [ErrClaimed].
//
// Finding an item that waits for a retry can take a search of all delayed items, so pass many IDs
// in one call. A canceled item's DedupID stays in effect.
func (q *Queue) Cancel(ctx context.Context, ids ...string) (found map[string]State, err error) {
	found, err = q.moveByID(ctx, ids, nowhere, StateReady, StateDelayed, StateDead)
	if i := slices.IndexFunc(ids, func(id string) bool { return found[id] == StateClaimed }); i >= 0 && err == nil {
		err = fmt.Errorf("%w: %s; wait until its attempt has ended, or stop its worker", ErrClaimed, ids[i])
	}
	return found, q.describe(err)
}

// Expedite makes the delayed items with the given IDs ready, and keeps their attempts. It changes
// no other item. Its result and its cost are like those of [Queue.Cancel].
func (q *Queue) Expedite(ctx context.Context, ids ...string) (found map[string]State, err error) {
	found, err = q.moveByID(ctx, ids, ready, StateDelayed)
	return found, q.describe(err)
}

// errMoved means that an item is no longer at the key at which it was found.
var errMoved = errors.New("the item has moved")

// moveByID moves the items that have one of the given states, and returns the states of all.
func (q *Queue) moveByID(ctx context.Context, ids []string, to string, from ...State) (map[string]State, error) {
	found := map[string]State{}
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	ids = slices.DeleteFunc(ids, func(id string) bool { return !queueitem.IsID(id) || base(id) != id })
	for len(ids) > 0 {
		keys, err := q.locate(ctx, ids)
		if errors.Is(err, sdk.ErrCompacted) {
			continue
		}
		if err != nil {
			return found, err
		}

		ids = nil
		for _, key := range keys {
			switch state, err := q.moveOne(ctx, key, to, from); {
			case errors.Is(err, errMoved):
				ids = append(ids, base(key))
			case err != nil:
				return found, err
			default:
				found[base(key)] = state
			}
		}
	}
	return found, nil
}

// locate returns the keys under ready/, dead/ and held/ of the items that exist.
func (q *Queue) locate(ctx context.Context, ids []string) (keys []string, err error) {
	rev, err := q.currentRevision(ctx)
	if err != nil {
		return nil, err
	}
	var reads []sdk.Op
	for _, id := range ids {
		for _, place := range []string{items, ready, dead} {
			reads = append(reads, sdk.OpGet(q.key(place, id), sdk.WithKeysOnly(), sdk.WithRev(rev)))
		}
	}
	r, err := q.readAll(ctx, reads)
	if err != nil {
		return nil, err
	}

	puts := map[string]int64{} // the revisions at which the held items were put
	for i, id := range ids {
		item, exists := r[3*i].First()
		if kvs := slices.Concat(r[3*i+1].KVs, r[3*i+2].KVs); len(kvs) > 0 {
			keys = append(keys, kvs[0].Key)
		} else if exists {
			puts[id] = item.CreateRevision
		}
	}
	some, err := q.locateHeld(ctx, rev, puts)
	return append(keys, some...), err
}

// locateHeld returns the keys under held/ of the given items. Those keys begin with a marker's
// name, so it has to search.
func (q *Queue) locateHeld(ctx context.Context, rev int64, puts map[string]int64) (keys []string, err error) {
	note := func(kv sdk.KV) {
		if _, ok := puts[base(kv.Key)]; ok {
			keys = append(keys, kv.Key)
			delete(puts, base(kv.Key))
		}
	}

	// The member can pick out a single item that still has the key which its put wrote.
	all := spanOf(q.key(held))
	if len(puts) == 1 {
		for _, put := range puts {
			r, err := q.client.Get(ctx, all.start, sdk.WithRange(all.end), sdk.WithRev(rev), sdk.WithKeysOnly(),
				sdk.WithMinCreateRev(put), sdk.WithMaxCreateRev(put))
			if err != nil {
				return nil, err
			}
			for _, kv := range r.KVs {
				note(kv)
			}
		}
	}
	if len(puts) == 0 {
		return keys, nil
	}

	s := &snapshot{client: q.client, rev: rev}
	for kv := range s.folder(ctx, all.start, false)(all.start, all.end) {
		note(kv)
		if len(puts) == 0 {
			break
		}
	}
	return keys, s.err
}

// moveOne moves the item at key if it has one of the given states, and returns its state.
func (q *Queue) moveOne(ctx context.Context, key, to string, from []State) (State, error) {
	for {
		p, err := q.prepareMove(ctx, key, to)
		if err != nil || !slices.Contains(from, p.found) {
			return p.found, err
		}

		t := q.moveTxn(p.move)
		t.If, t.Then = append(t.If, p.txn.If...), append(t.Then, p.txn.Then...)
		r, doubt, err := outcome.Txn(ctx, q.client, t)
		switch {
		case err != nil && !errors.Is(err, sdk.ErrLeaseNotFound): // the delay may just have ended
			return "", err
		case r.Succeeded:
			return p.found, nil
		case doubt:
			if moved, err := q.resolveMove(ctx, p); moved || err != nil {
				return p.found, err
			}
		}
	}
}

// A preparedMove is a move with the state in which its item was found.
type preparedMove struct {
	move
	found State
	rev   int64   // the revision at which the item was read
	txn   sdk.Txn // further conditions and writes
}

// prepareMove reads the item at key, and the keys that decide its state.
func (q *Queue) prepareMove(ctx context.Context, key, to string) (p preparedMove, err error) {
	reads := []sdk.Op{sdk.OpGet(key)}
	var marker string
	if strings.HasPrefix(key, q.key(held)) {
		marker = q.markerOf(key)
		reads = append(reads, sdk.OpGet(q.key(marks, marker)), sdk.OpGet(q.key(present, marker)),
			sdk.OpGet(q.withdrawals(marker)), count(dir(key)))
	}
	r, err := q.client.Txn(ctx, sdk.Txn{Then: reads})
	if err != nil {
		return p, err
	}
	kv, ok := r.Results[0].Get.First()
	if !ok {
		return p, errMoved
	}
	p.from, p.to, p.rev = kv, to, r.Header.Revision
	if p.state, err = decode(kv); err != nil && to != nowhere { // an unreadable item can be deleted
		return p, err
	}
	if marker == "" {
		p.found = stateAt(dir(key)[len(q.prefix):])
		return p, nil
	}

	owner, isOwned := r.Results[1].Get.First()
	switch {
	case !isOwned:
		p.owner = q.key(marks, marker)
	case isOffer(key) && r.Results[2].Get.Count == 0:
		p.owner = q.key(present, marker)
	case strings.HasPrefix(marker, working):
		p.found = StateClaimed
		return p, nil
	default:
		counter, _ := r.Results[3].Get.First()
		p.found, p.txn = StateDelayed, q.withdraw(owner, counter, r.Results[4].Get.Count == 1)
		return p, nil
	}
	m, _ := q.orphaned(kv) // it can fail only where decode has
	p.found = stateAt(m.to)
	return p, nil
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

// withdraw returns what a transaction must include to take items from a running delay, which
// may leave it empty. It keeps the counts true on which orphans.go relies.
func (q *Queue) withdraw(marker, counter sdk.KV, leavesEmpty bool) sdk.Txn {
	key := q.withdrawals(marker.Key[len(q.key(marks)):])
	// Whatever changes the number of items writes one of these two keys.
	t := sdk.Txn{
		If: []sdk.Cmp{sdk.CmpMod(marker.Key, "=", marker.ModRevision), sdk.CmpMod(key, "=", counter.ModRevision)},
	}
	if leavesEmpty {
		// The lease stays, because a producer may be about to use it.
		t.Then = []sdk.Op{sdk.OpDelete(marker.Key), sdk.OpDelete(key)}
	} else {
		t.Then = []sdk.Op{sdk.OpPut(key, nil, sdk.WithLease(marker.Lease))}
	}
	return t
}

// resolveMove finds out whether a move took place whose response was lost, and whose repetition has
// failed. A consumer may have claimed and acked the item instead, so it consults the history.
func (q *Queue) resolveMove(ctx context.Context, p preparedMove) (moved bool, err error) {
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
