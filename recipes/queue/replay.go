package queue

import (
	"context"
	"slices"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Replay requeues the dead letters with the given IDs, or all if none is given, and resets their
// attempts. It ignores unknown IDs and returns the number of items requeued, even with an error.
func (q *Queue) Replay(ctx context.Context, ids ...string) (int, error) {
	n, err := q.removeDead(ctx, ids, ready)
	return n, q.describe(err)
}

// Drop deletes the dead letters with the given IDs, or all if none is given. It ignores unknown IDs
// and returns the number of items deleted, even with an error.
func (q *Queue) Drop(ctx context.Context, ids ...string) (int, error) {
	n, err := q.removeDead(ctx, ids, nowhere)
	return n, q.describe(err)
}

// removeDead moves the dead letters with the given IDs, or all, and returns how many it has moved.
func (q *Queue) removeDead(ctx context.Context, ids []string, to string) (n int, err error) {
	// Some dead letters may still be under held/, so move them first.
	if _, err := q.requeueAbandoned(ctx, needsNoConsumer); err != nil {
		return 0, err
	}

	remove := func(page []sdk.KV) error {
		moved, err := q.moveDead(ctx, page, to)
		n += moved
		return err
	}
	if len(ids) == 0 {
		err = q.readAllDead(ctx, remove)
	} else {
		err = q.readDead(ctx, ids, remove)
	}
	return n, err
}

// readAllDead calls visit with pages of dead letters. It follows the order of the keys, so an item
// that fails again meanwhile is not visited twice.
func (q *Queue) readAllDead(ctx context.Context, visit func([]sdk.KV) error) error {
	all := spanOf(q.key(dead))
	return paging.Range{Start: all.start, End: all.end, Limit: bulkLen}.Pages(ctx, q.client, visit)
}

// readDead calls visit with pages of the dead letters that have the given IDs.
func (q *Queue) readDead(ctx context.Context, ids []string, visit func([]sdk.KV) error) error {
	for some := range slices.Chunk(ids, bulkLen) {
		var reads []sdk.Op
		for _, id := range some {
			reads = append(reads, sdk.OpGet(q.key(dead, id)))
		}
		results, err := q.readAll(ctx, reads)
		if err != nil {
			return err
		}

		var page []sdk.KV
		for _, r := range results {
			page = append(page, r.KVs...)
		}
		if err := visit(page); err != nil {
			return err
		}
	}
	return nil
}

// moveDead moves the given dead letters, and returns how many it has moved.
func (q *Queue) moveDead(ctx context.Context, page []sdk.KV, to string) (n int, err error) {
	var moves []move
	for _, kv := range page {
		s, err := decode(kv)
		if err != nil {
			return 0, err
		}
		if dir(kv.Key) != q.key(dead) {
			continue // an item of another queue, whose name begins with NAME/dead
		}
		m := move{from: kv, to: to, state: s}
		m.state.attempts = 0
		if simbug.On(simbug.ReplayedWorn) {
			m.state = s
		}
		moves = append(moves, m)
	}

	err = q.moveAll(moves, func(t sdk.Txn) error {
		r, doubt, err := outcome.Txn(ctx, q.client, t)
		for _, result := range r.Results {
			if result.Txn.Succeeded || doubt {
				n++
			}
		}
		return err
	})
	return n, err
}
