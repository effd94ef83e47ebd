package queue

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// purgeLen is the number of items that one transaction of CancelAll deletes. An item takes up to
// three of the 128 operations that members allow by default.
const purgeLen = 40

// CancelAll deletes all items that are not claimed, and keeps the queue's pause. It is not atomic:
// consumers of a running queue can still claim items, and items that are put meanwhile may stay. It
// returns how many it has deleted, even with an error. After a lost response, it may count too few.
func (q *Queue) CancelAll(ctx context.Context) (n int, err error) {
	for from := ""; ; {
		rev, err := q.currentRevision(ctx)
		if err != nil {
			return n, q.describe(err)
		}
		s := &snapshot{client: q.client, rev: rev}
		places := queueitem.Find(s.store(ctx), q.prefix, from, maxFound, StateReady, StateDelayed, StateDead)
		if errors.Is(s.err, sdk.ErrCompacted) {
			continue
		}
		if s.err != nil {
			return n, q.describe(s.err)
		}

		p := &purge{Queue: q}
		err = p.run(ctx, places)
		n += p.deleted
		if err != nil || len(places) < maxFound {
			return n, q.describe(err)
		}
		from = places[len(places)-1].ID + "\x00"
	}
}

// A purge deletes items in batches. It leaves the unusual cases to [Queue.moveByID].
type purge struct {
	*Queue
	deleted int
	missed  []string // the IDs of the items that no batch has deleted
}

// A deletion is the nested transaction that deletes the items at the given keys, or none of them.
type deletion struct {
	keys []string
	txn  sdk.Txn
}

func (p *purge) run(ctx context.Context, places []queueitem.Place) error {
	var keys []string
	for _, place := range places {
		if strings.HasPrefix(place.Key, p.key(held, working)) {
			p.missed = append(p.missed, place.ID)
		} else {
			keys = append(keys, place.Key)
		}
	}
	slices.Sort(keys) // this brings the items of each delay together

	for batch := range slices.Chunk(keys, purgeLen) {
		for len(batch) > 0 {
			rest, err := p.deleteSome(ctx, batch)
			if outcome.TooLarge(err) || errors.Is(err, sdk.ErrLeaseNotFound) {
				p.miss(batch)
			} else if err != nil {
				return err
			}
			batch = rest
		}
	}

	found, err := p.moveByID(ctx, p.missed, nowhere, StateReady, StateDelayed, StateDead)
	for _, state := range found {
		if state != StateClaimed {
			p.deleted++
		}
	}
	return err
}

func (p *purge) miss(keys []string) {
	for _, key := range keys {
		p.missed = append(p.missed, base(key))
	}
}

// deleteSome sends one transaction for the given keys, and returns those that need another.
func (p *purge) deleteSome(ctx context.Context, keys []string) (rest []string, err error) {
	deletions, rest, err := p.plan(ctx, keys)
	if err != nil {
		return nil, err
	}
	var all sdk.Txn
	for _, d := range deletions {
		for _, key := range d.keys {
			d.txn.If = append(d.txn.If, sdk.CmpCreate(key, ">", 0))
			d.txn.Then = append(d.txn.Then, sdk.OpDelete(key), sdk.OpDelete(p.key(items, base(key))))
		}
		all.Then = append(all.Then, sdk.OpTxn(d.txn))
	}

	r, _, err := outcome.Txn(ctx, p.client, all)
	if err != nil {
		return nil, err
	}
	for i, d := range deletions {
		if r.Results[i].Txn.Succeeded {
			p.deleted += len(d.keys)
		} else {
			p.miss(d.keys)
		}
	}
	return rest, nil
}

// plan returns one deletion for each delay and for each other key, and the keys that must wait.
func (p *purge) plan(ctx context.Context, keys []string) (deletions []deletion, rest []string, err error) {
	var delays [][]string
	var reads []sdk.Op
	for i, key := range keys {
		switch {
		case !strings.HasPrefix(key, p.key(held)):
			deletions = append(deletions, deletion{keys: []string{key}})
		case i > 0 && dir(key) == dir(keys[i-1]):
			delays[len(delays)-1] = append(delays[len(delays)-1], key)
		default:
			marker := p.markerOf(key)
			delays = append(delays, []string{key})
			reads = append(reads, sdk.OpGet(p.key(marks, marker)), sdk.OpGet(p.withdrawals(marker)), count(dir(key)))
		}
	}
	if len(delays) == 0 {
		return deletions, nil, nil
	}
	r, err := p.client.Txn(ctx, sdk.Txn{Then: reads})
	if err != nil {
		return nil, nil, err
	}

	for i, keys := range delays {
		marker, isRunning := r.Results[3*i].Get.First()
		counter, _ := r.Results[3*i+1].Get.First()
		n, k := r.Results[3*i+2].Get.Count, int64(len(keys))
		t := sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(p.key(marks, p.markerOf(keys[0])), "=", 0)}}
		if isRunning {
			// A transaction counts as one withdrawal, and the delay must keep at least as many items
			// as its marker has had writes less withdrawals; see orphans.go.
			if k < n {
				k = max(1, min(k, n-(marker.Version-counter.Version)+1))
			}
			t = p.withdraw(marker, counter, k >= n)
		}
		deletions, rest = append(deletions, deletion{keys[:k], t}), append(rest, keys[k:]...)
	}
	return deletions, rest, nil
}
