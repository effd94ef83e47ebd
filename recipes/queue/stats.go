package queue

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/sdk"
)

// Stats is a snapshot of a queue's size. Items are counted in the state that they should be in,
// even if no consumer has moved them there yet. For example, an item counts as ready once its delay
// is over, and as ready or dead once its consumer has died.
type Stats struct {
	Ready   int64 // can be claimed
	Working int64 // claimed
	Delayed int64
	Dead    int64
	// Consumers is the number of live consumers.
	Consumers int64
	// Oldest is the age of the oldest ready item. It is affected by clock skew between the producer
	// and the caller.
	Oldest time.Duration
}

// Stats counts the items and consumers. It needs only the permission to read.
func (q *Queue) Stats(ctx context.Context) (Stats, error) {
	for {
		s, err := q.stats(ctx)
		if !errors.Is(err, sdk.ErrCompacted) {
			return s, q.describe(err)
		}
	}
}

func (q *Queue) stats(ctx context.Context) (Stats, error) {
	r, err := q.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{
		count(q.key(ready)), count(q.key(held, working)), count(q.key(held, delayed)), count(q.key(dead)), count(q.key(marks, working)),
	}})
	if err != nil {
		return Stats{}, err
	}
	n := func(i int) int64 { return r.Results[i].Get.Count }
	s := Stats{Ready: n(0), Working: n(1), Delayed: n(2), Dead: n(3), Consumers: n(4)}
	if s.Working+s.Delayed > 0 {
		err = q.eachOrphan(ctx, r.Header.Revision, func(kv sdk.KV, place string, st state) {
			if strings.HasPrefix(kv.Key, q.key(held, working)) {
				s.Working--
			} else {
				s.Delayed--
			}
			if place == dead {
				s.Dead++
				return
			}
			s.Ready++
			s.Oldest = max(s.Oldest, time.Since(st.put))
		})
		if err != nil {
			return Stats{}, err
		}
	}
	// The first item of each priority is the oldest.
	for from := q.key(ready); ; {
		r, err := q.client.Get(ctx, from, sdk.WithRange(sdk.PrefixEnd(q.key(ready))), sdk.WithLimit(1))
		kv, ok := r.First()
		if err != nil || !ok {
			return s, err
		}
		first, err := decode(kv)
		if err != nil {
			return s, err
		}
		s.Oldest = max(s.Oldest, time.Since(first.put))
		from = sdk.PrefixEnd(kv.Key[:len(q.key(ready))+priorityLen])
	}
}

// span is the range of keys from start up to, but not including, end.
type span struct{ start, end string }

// eachOrphan calls visit for each orphaned item as of revision rev. These are the items that the
// dispatcher would move out of held/. visit receives the item's destination prefix and new state.
func (q *Queue) eachOrphan(ctx context.Context, rev int64, visit func(kv sdk.KV, place string, s state)) error {
	spans, err := q.orphanSpans(ctx, rev)
	if err != nil {
		return err
	}
	for some := range slices.Chunk(spans, batchLen) {
		var t sdk.Txn
		for _, sp := range some {
			t.Then = append(t.Then, sdk.OpGet(sp.start, sdk.WithRange(sp.end), sdk.WithRev(rev), sdk.WithCountOnly()))
		}
		counts, err := q.client.Txn(ctx, t)
		if err != nil {
			return err
		}
		for i, sp := range some {
			for more := counts.Results[i].Get.Count > 0; more; {
				r, err := q.client.Get(ctx, sp.start, sdk.WithRange(sp.end), sdk.WithRev(rev), sdk.WithLimit(1000))
				if err != nil {
					return err
				}
				for _, kv := range r.KVs {
					place, s, err := q.orphaned(kv)
					if err != nil {
						return err
					}
					if !q.knowsLimit(q.markerOf(kv.Key)) {
						place = ready
					}
					visit(kv, place, s)
					sp.start = kv.Key + "\x00"
				}
				more = r.More
			}
		}
	}
	return nil
}

// orphanSpans returns the key ranges under held/ that contain orphaned items. There are two kinds:
//
//   - Ranges whose lease marker key no longer exists.
//   - Ranges of items that were offered to a consumer whose key under present/ no longer exists.
func (q *Queue) orphanSpans(ctx context.Context, rev int64) ([]span, error) {
	r, err := q.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{
		sdk.OpGet(q.key(marks), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithRev(rev)),
		sdk.OpGet(q.key(present), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithRev(rev)),
	}})
	if err != nil {
		return nil, err
	}
	isPresent := map[string]bool{}
	for _, kv := range r.Results[1].Get.KVs {
		isPresent[strings.TrimPrefix(kv.Key, q.key(present))] = true
	}
	var spans []span
	var folders []string
	for _, kv := range r.Results[0].Get.KVs {
		marker := strings.TrimPrefix(kv.Key, q.key(marks))
		folders = append(folders, q.key(held, marker, "/"))
		offers := q.offers(marker)
		if strings.HasPrefix(marker, working) && !isPresent[marker] {
			spans = append(spans, span{offers, sdk.PrefixEnd(offers)})
		}
	}
	slices.Sort(folders)
	start := q.key(held)
	for _, folder := range folders {
		spans, start = append(spans, span{start, folder}), sdk.PrefixEnd(folder)
	}
	return append(spans, span{start, sdk.PrefixEnd(q.key(held))}), nil
}
