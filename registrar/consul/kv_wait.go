package consul

import (
	"context"
	"errors"
	"sync"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
	"github.com/musterhq/muster/sdk"
)

// maxIdleListing is the maximum size in bytes of a listing that a blocking query keeps in memory
// while it waits.
const maxIdleListing = 4 << 10

// awaitListing waits until a range has changed after the request's index, or until the wait times
// out. It then lists the range.
func (a *API) awaitListing(ctx context.Context, k keyRange, d detail, b blocking) (listing, error) {
	wasStale := a.cfg.Catalog.Staleness() > 0
	l, err := a.list(ctx, k, d, b.stale)
	// A stale read may have come from a lagging member. If so, repeat it as a linearizable read.
	if err == nil && b.stale && l.rev < b.index {
		l, err = a.list(ctx, k, d, false)
	}
	if otherHistory := b.index <= l.offset || b.index > l.rev; err != nil || otherHistory || l.content.newest > b.index {
		return l, err
	}
	if l.narrowed && l.index > b.index { // the caller's permissions may have changed
		return l, nil
	}
	// A listing does not show deletions, so watch for them starting at the index that the client
	// sent.
	from := b.index
	if l.index == b.index {
		// The range is unchanged since the client's index. That revision may have been compacted, so
		// watch from the listing's revision instead.
		from = l.rev
	}
	dropped := sizeOf(l.pairs) > maxIdleListing
	if dropped {
		l.pairs = nil
	}
	budget.Yield(ctx)
	waiting, cancel := context.WithDeadline(ctx, b.until)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		a.awaitStaleness(waiting, !wasStale)
		cancel()
	})
	changed, err := a.awaitAnyChange(waiting, l.spans, from-l.offset)
	switch {
	case err != nil && (!k.prefix || !errors.Is(err, sdk.ErrPermissionDenied)):
		return l, err
	case ctx.Err() != nil:
		return l, ctx.Err()
	case changed, err != nil: // a listing goes on with what its caller may still read
		return a.listChanged(ctx, k, d, b.index)
	case wasStale || a.cfg.Catalog.Staleness() > 0:
		// During an outage, the watch may have missed a change, so list the keys again.
		return a.list(ctx, k, d, b.stale)
	case dropped, l.narrowed:
		before := l.content
		if l, err = a.list(ctx, k, d, b.stale); err != nil || l.offset >= b.index || l.content != before {
			return l, err
		}
	}
	if l.index != b.index && !a.hadKeys(ctx, l.spans, b.index-l.offset, l.content.count) {
		return a.listChanged(ctx, k, d, b.index)
	}
	l.index = b.index
	return l, nil
}

// listChanged lists a range that has changed after the given index.
func (a *API) listChanged(ctx context.Context, k keyRange, d detail, index int64) (listing, error) {
	l, err := a.list(ctx, k, d, false)
	if err == nil && l.index <= index {
		l.index = l.rev // a key came and went, or another agent gave the client its index
		a.rangeIndexes.supersede(l.subject, l.content, l.rev)
	}
	return l, err
}

// hadKeys reports whether spans are known to have had count keys at the revision rev. It finds the
// deletions that a watch had no time to report, because the client's wait was short.
func (a *API) hadKeys(ctx context.Context, spans []keySpan, rev int64, count int) bool {
	for _, s := range spans {
		res, err := a.cfg.Client.Get(ctx, s.key, append(s.options(), sdk.WithRev(rev), sdk.WithCountOnly(), sdk.WithSerializable())...)
		if err != nil {
			return false
		}
		count -= int(res.Count)
	}
	return count == 0
}

// awaitAnyChange is like awaitChange for any number of spans.
func (a *API) awaitAnyChange(ctx context.Context, spans []keySpan, rev int64) (changed bool, err error) {
	if len(spans) == 1 {
		return a.awaitChange(ctx, spans[0].key, rev, spans[0].options()...)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var watchers sync.WaitGroup
	var first sync.Once
	for _, s := range spans {
		watchers.Go(func() {
			ok, failure := a.awaitChange(ctx, s.key, rev, s.options()...)
			first.Do(func() { changed, err = ok, failure })
			cancel()
		})
	}
	<-ctx.Done()
	watchers.Wait()
	return changed, err
}

// awaitChange reports whether the watched keys may have changed after rev. It returns false when ctx
// ends.
func (a *API) awaitChange(ctx context.Context, key string, rev int64, opts ...sdk.Option) (bool, error) {
	// Make the watch reject large events without reading them, because many queries may be waiting
	// for the same event. The rejection is enough to show that the range changed.
	switch err := await.Event(relaylimit.SmallOnly(ctx), a.cfg.Client, key, rev, nil, opts...); {
	case ctx.Err() != nil:
		return false, nil //nolint:nilerr // the end of the wait is not an error
	case err == nil, relaylimit.Rejected(err):
		return true, nil
	default:
		return false, err
	}
}

// awaitStaleness waits until the catalog is stale, if the argument stale is true, or until the
// catalog is up to date, if it is false. It also returns when ctx is done.
func (a *API) awaitStaleness(ctx context.Context, stale bool) {
	woken, leave := a.indexes.subscribe(topic{kind: keys})
	defer leave()
	for (a.cfg.Catalog.Staleness() > 0) != stale {
		select {
		case <-woken:
		case <-ctx.Done():
			return
		}
	}
}
