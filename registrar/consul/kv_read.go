package consul

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/relaylimit"
	"github.com/musterhq/muster/sdk"
)

// A pair is a key in Consul's form.
type pair struct {
	LockIndex                uint64
	Key                      string
	Flags                    uint64
	Value                    []byte
	Session                  string `json:",omitempty"`
	CreateIndex, ModifyIndex int64
}

// A listing is the content of a key range at one revision. All its revision numbers (rev, index and
// those in pairs) are expressed as Consul indexes. A Consul index is a revision plus an offset; see
// the type numbering.
type listing struct {
	pairs      []pair
	rev, index int64
	offset     int64
	content    rangeContent
	age        time.Duration // 0 if the listing is known to be current
}

// maxIdleListing is the maximum size in bytes of a listing that a blocking query keeps in memory
// while it waits.
const maxIdleListing = 4 << 10

func (l listing) size() (n int) {
	for _, p := range l.pairs {
		n += pairOverhead + len(p.Key) + len(p.Value)
	}
	return n
}

// pairOverhead is the approximate size of a pair without its key and value.
const pairOverhead = 96

func (a *API) list(ctx context.Context, k keyRange, keysOnly, stale bool) (listing, error) {
	q := keyQuery{ranges: []keyRange{k}, keysOnly: keysOnly, flags: !keysOnly, locks: !keysOnly}
	age := a.allowStale(&q, stale)
	var s keySnapshot
	err := relaylimit.ReadForClient(ctx, func(ctx context.Context) (err error) {
		s, err = a.readKeys(ctx, q)
		return err
	})
	if err != nil {
		return listing{}, err
	}
	l := listing{rev: s.rev + s.offset, offset: s.offset, age: age}
	var newest int64
	for _, key := range slices.Sorted(maps.Keys(s.keys)) {
		if e := s.keys[key]; e.exists() {
			l.pairs = append(l.pairs, e.pair(key, s.offset))
			newest = max(newest, e.mod+s.offset)
		}
	}
	l.content = rangeContent{s.history, len(l.pairs), newest}
	if k.prefix || len(l.pairs) == 0 {
		l.index = a.rangeIndexes.observe(k, l.content, l.rev)
	} else {
		l.index = newest
		a.rangeIndexes.supersede(k, l.content, l.rev) // its next absence needs a new index
	}
	return l, nil
}

// allowStale makes q a serializable read, which works even if the member has no quorum, if stale is
// set and the outage is short enough. It returns the age to report for the result.
func (a *API) allowStale(q *keyQuery, stale bool) time.Duration {
	outage := a.cfg.Catalog.Staleness()
	if q.serializable = stale && outage <= a.cfg.MaxStale; q.serializable {
		return outage
	}
	return 0
}

// awaitListing waits until a range has changed after the request's index, or until the wait times
// out. It then lists the range.
func (a *API) awaitListing(ctx context.Context, k keyRange, keysOnly bool, b blocking) (listing, error) {
	wasStale := a.cfg.Catalog.Staleness() > 0
	l, err := a.list(ctx, k, keysOnly, b.stale)
	// A stale read may have come from a lagging member. If so, repeat it as a linearizable read.
	if err == nil && b.stale && l.rev < b.index {
		l, err = a.list(ctx, k, keysOnly, false)
	}
	otherHistory := b.index <= l.offset || b.index > l.rev
	if err != nil || otherHistory || slices.ContainsFunc(l.pairs, func(p pair) bool { return p.ModifyIndex > b.index }) {
		return l, err
	}
	// A listing does not show deletions, so watch for them starting at the index that the client
	// sent.
	from := b.index
	if l.index == b.index {
		// The range is unchanged since the client's index. That revision may have been compacted, so
		// watch from the listing's revision instead.
		from = l.rev
	}
	dropped := l.size() > maxIdleListing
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
	switch changed, err := a.awaitChange(waiting, k, from-l.offset); {
	case err != nil:
		return l, err
	case ctx.Err() != nil:
		return l, ctx.Err()
	case changed:
		if l, err = a.list(ctx, k, keysOnly, false); err == nil && l.index <= b.index {
			l.index = l.rev // a key came and went, or another agent gave the client its index
			a.rangeIndexes.supersede(k, l.content, l.rev)
		}
		return l, err
	case wasStale || a.cfg.Catalog.Staleness() > 0:
		// During an outage, the watch may have missed a change, so list the keys again.
		return a.list(ctx, k, keysOnly, b.stale)
	case dropped:
		if l, err = a.list(ctx, k, keysOnly, b.stale); err != nil || l.offset >= b.index {
			return l, err
		}
	}
	l.index = b.index
	return l, nil
}

// awaitChange reports whether a range may have changed after rev. It returns false when ctx ends.
func (a *API) awaitChange(ctx context.Context, k keyRange, rev int64) (bool, error) {
	opts := []sdk.Option{sdk.WithRev(rev + 1)}
	if k.prefix {
		opts = append(opts, sdk.WithPrefix())
	}
	// Make the watch reject large events without reading them, because many queries may be waiting
	// for the same event. The rejection is enough to show that the range changed.
	for batch, err := range a.cfg.Client.Watch(relaylimit.SmallOnly(ctx), k.key, opts...) {
		switch {
		case ctx.Err() != nil:
			return false, nil //nolint:nilerr // the end of the wait is not an error
		case errors.Is(err, sdk.ErrCompacted), relaylimit.Rejected(err), slices.ContainsFunc(batch.Events, func(e sdk.Event) bool { return e.KV.Key[0] != '/' }):
			return true, nil
		case err != nil:
			return false, err
		}
	}
	return false, nil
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

func (a *API) getKeys(r *request) error {
	keysOnly := r.query.Has("keys")
	recurse, err := r.flag("recurse")
	if err != nil {
		return err
	}
	k, err := a.keyRange(r, keysOnly || recurse)
	if err != nil {
		return err
	}
	b, err := r.blocking()
	if err != nil {
		return err
	}
	l, err := a.awaitListing(r.Context(), k, keysOnly, b)
	if err != nil {
		return err
	}
	r.setIndexHeaders(l.index, l.age)
	switch {
	case len(l.pairs) == 0 && (!keysOnly || k.key != ""):
		r.w.WriteHeader(http.StatusNotFound)
	case keysOnly:
		//nolint:misspell // Consul also accepts the spelling of its first releases
		return r.reply(keyNames(l.pairs, k.key, cmp.Or(r.query.Get("separator"), r.query.Get("seperator"))))
	case r.query.Has("raw") && !k.prefix:
		r.w.Header().Set("Content-Security-Policy", "sandbox")
		r.send("text/plain", l.pairs[0].Value)
	default:
		return r.reply(l.pairs)
	}
	return nil
}

// keyNames returns the keys of pairs, without duplicates. Each key is truncated after the first
// occurrence of separator that follows prefix.
func keyNames(pairs []pair, prefix, separator string) []string {
	out := []string{}
	for _, p := range pairs {
		if folder, _, found := strings.Cut(p.Key[len(prefix):], separator); found && separator != "" {
			p.Key = prefix + folder + separator
		}
		out = append(out, p.Key)
	}
	return slices.Compact(out)
}
