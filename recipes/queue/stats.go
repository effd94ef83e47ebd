package queue

import (
	"context"
	"errors"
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
	// Pause is nil unless the queue is paused.
	Pause *Pause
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
	counts := []sdk.Op{count(q.key(ready)), count(q.key(dead)), count(q.key(marks, working)), sdk.OpGet(q.key(paused))}
	r, err := q.client.Txn(ctx, sdk.Txn{Then: append(counts, q.censusOps(0)...)})
	if err != nil {
		return Stats{}, err
	}

	n := censusOf(r)
	s := Stats{
		Ready: r.Results[0].Get.Count, Dead: r.Results[1].Get.Count, Consumers: r.Results[2].Get.Count,
		Working: n.claimed, Delayed: n.delayed, Pause: pauseOf(*r.Results[3].Get),
	}
	err = q.eachOrphan(ctx, r.Header.Revision, n, func(m move) {
		if strings.HasPrefix(m.from.Key, q.key(held, working)) {
			s.Working--
		} else {
			s.Delayed--
		}
		if m.to == dead {
			s.Dead++
			return
		}
		s.Ready++
		s.Oldest = max(s.Oldest, time.Since(m.state.put))
	})
	if err != nil {
		return Stats{}, err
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
