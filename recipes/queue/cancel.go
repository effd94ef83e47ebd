package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/client/queueitem"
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

// CancelAll deletes all items that are not claimed, and keeps the queue's pause. It is not atomic:
// consumers of a running queue can still claim items, and items that are put meanwhile may stay. It
// returns how many it has deleted, even with an error.
func (q *Queue) CancelAll(ctx context.Context) (n int, err error) {
	states := []State{StateReady, StateDelayed, StateDead}
	for from := ""; ; {
		rev, err := q.currentRevision(ctx)
		if err != nil {
			return n, q.describe(err)
		}
		s := &snapshot{client: q.client, rev: rev}
		places := queueitem.Find(s.store(ctx), q.prefix, from, maxFound, states...)
		if errors.Is(s.err, sdk.ErrCompacted) {
			continue
		}
		if s.err != nil {
			return n, q.describe(s.err)
		}

		var keys []string
		for _, place := range places {
			keys = append(keys, place.Key)
		}
		m := &mover{Queue: q, to: nowhere, from: states, found: map[string]State{}}
		err = m.run(ctx, keys)
		for _, state := range m.found {
			if state != StateClaimed {
				n++
			}
		}
		if err != nil || len(places) < maxFound {
			return n, q.describe(err)
		}
		from = places[len(places)-1].ID + "\x00"
	}
}

// Expedite makes the delayed items with the given IDs ready, and keeps their attempts. It changes
// no other item. Its result and its cost are like those of [Queue.Cancel].
func (q *Queue) Expedite(ctx context.Context, ids ...string) (found map[string]State, err error) {
	found, err = q.moveByID(ctx, ids, ready, StateDelayed)
	return found, q.describe(err)
}

// moveByID moves the items that have one of the given states, and returns the states of all.
func (q *Queue) moveByID(ctx context.Context, ids []string, to string, from ...State) (map[string]State, error) {
	m := &mover{Queue: q, to: to, from: from, found: map[string]State{}}
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	m.lost = slices.DeleteFunc(ids, func(id string) bool { return !queueitem.IsID(id) || base(id) != id })
	return m.found, m.run(ctx, nil)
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
