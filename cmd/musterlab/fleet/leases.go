package fleet

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// healthyLeases returns the leases that have not ended, and that are not marked as suspect and have
// not been since the given revision. Zero means now. It also returns the current revision.
func (c *members) healthyLeases(ctx context.Context, since int64) (healthy map[int64]bool, rev int64, err error) {
	ids, err := c.admin.Leases(ctx)
	if err != nil {
		return nil, 0, err
	}
	healthy = map[int64]bool{}
	for _, id := range ids {
		healthy[id] = true
	}
	exclude := func(mark string) {
		if id, ok := registry.ParseSuspect(mark); ok {
			delete(healthy, id)
		}
	}
	suspects, err := c.admin.Get(ctx, registry.SuspectMark, sdk.WithPrefix())
	if err != nil {
		return nil, 0, err
	}
	for _, kv := range suspects.KVs {
		exclude(kv.Key)
	}
	if rev = suspects.Header.Revision; since > 0 && since < rev {
		err = c.replayMarks(ctx, since+1, rev, exclude)
	}
	return healthy, rev, err
}

// replayMarks calls visit with the key of each suspect mark that was set in a range of revisions.
func (c *members) replayMarks(ctx context.Context, first, last int64, visit func(key string)) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	ask := make(chan struct{})
	go func() {
		for sleep(ctx, 100*time.Millisecond) == nil {
			select {
			case ask <- struct{}{}:
			case <-ctx.Done():
			}
		}
	}()
	for batch, err := range c.admin.Watch(ctx, registry.SuspectMark,
		sdk.WithPrefix(), sdk.WithRev(first), sdk.WithProgressOn(ask)) {
		if err != nil || batch.Progress && batch.Header.Revision >= last {
			return err
		}
		for _, e := range batch.Events {
			if e.Type == sdk.Put {
				visit(e.KV.Key)
			}
		}
	}
	return nil
}
