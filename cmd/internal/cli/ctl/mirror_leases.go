package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	// leaseTick is the resolution of the renewal schedule.
	leaseTick = 200 * time.Millisecond
	// leaseCalls limits the concurrent requests of one step.
	leaseCalls = 128
	// sourceCheck is how often the source must confirm that it has a quorum.
	sourceCheck = time.Second
	// endedTTL is the TTL for the copy of a lease that has ended before the mirror reached its keys.
	endedTTL = 5 * time.Second
)

// leaseMirror gives each lease of a mirrored key a copy at the destination, and renews that copy.
//
// A source lease is read only once, because the watch reports its end as the deletion of its keys.
// A silent watch proves nothing during an outage, so renewals stop one TTL after the source last
// answered. The copies then outlast any holder that relied on the source, but not a source that is
// gone for good. If it returns, the keys of the lapsed copies are written again.
//
// The methods renew and checkSource have a goroutine each. All others belong to the mirror's.
type leaseMirror struct {
	*mirror
	bySource map[int64]*leaseCopy
	byKey    map[string]*leaseCopy   // by source key
	unused   map[*leaseCopy]struct{} // without keys, and to be revoked

	began    time.Time
	answered atomic.Int64 // when the source last did, as the time since began

	mu struct {
		sync.Mutex
		due    map[int64][]*leaseCopy // by the tick of their next renewal
		lapsed map[*leaseCopy]struct{}
	}
}

// A leaseCopy is a lease at the destination.
type leaseCopy struct {
	source, id int64
	ttl        time.Duration
	keys       map[string]int64 // the mirrored revision of each source key
	revoked    atomic.Bool
}

func newLeaseMirror(m *mirror) *leaseMirror {
	l := &leaseMirror{
		mirror: m, began: time.Now(),
		bySource: map[int64]*leaseCopy{}, byKey: map[string]*leaseCopy{}, unused: map[*leaseCopy]struct{}{},
	}
	l.mu.due, l.mu.lapsed = map[int64][]*leaseCopy{}, map[*leaseCopy]struct{}{}
	return l
}

// copyID returns the ID of a source lease's copy. A restarted mirror derives the same ID. It differs
// from the source's, so that a mirror within one cluster does not keep the original alive.
func (l *leaseMirror) copyID(source int64) int64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d %q %q", source, l.prefix, l.destPrefix)
	return int64(h.Sum64()>>2) + 1
}

// grantNew grants the leases of the events that have no copy yet.
func (l *leaseMirror) grantNew(ctx context.Context, events []sdk.Event) error {
	var added []*leaseCopy
	for _, ev := range events {
		if id := ev.KV.Lease; id != 0 && l.bySource[id] == nil {
			l.bySource[id] = &leaseCopy{source: id, id: l.copyID(id), keys: map[string]int64{}}
			added = append(added, l.bySource[id])
		}
	}

	return eachLease(ctx, added, func(ctx context.Context, c *leaseCopy) (err error) {
		if c.ttl, err = l.sourceTTL(ctx, c.source); err != nil {
			return err
		}
		granted, err := l.grant(ctx, c)
		if err != nil {
			return err
		}
		c.ttl = granted.TTL // differs if the lease existed, or is below the destination's minimum
		l.schedule(c, c.ttl/3)
		return nil
	})
}

// sourceTTL returns the TTL of a source lease. Like the watch, it waits for an outage to end.
func (l *leaseMirror) sourceTTL(ctx context.Context, id int64) (time.Duration, error) {
	for {
		asking, cancel := context.WithTimeout(ctx, l.timeout)
		info, err := l.source.TimeToLive(asking, id, false)
		cancel()
		if errors.Is(err, sdk.ErrLeaseNotFound) {
			return endedTTL, nil
		}
		if !isOutage(err) || !retry.Sleep(ctx, sourceCheck) {
			return info.Granted, err
		}
	}
}

func isOutage(err error) bool {
	return sdk.IsTransient(err) || errors.Is(err, context.DeadlineExceeded)
}

// grant creates c at the destination, or renews it if it exists.
func (l *leaseMirror) grant(ctx context.Context, c *leaseCopy) (sdk.Lease, error) {
	ctx, cancel := l.destContext(ctx)
	defer cancel()
	for {
		granted, err := l.dest.Grant(ctx, c.ttl, sdk.WithLeaseID(c.id))
		if errors.Is(err, sdk.ErrLeaseExists) {
			granted, err = l.dest.KeepAliveOnce(ctx, c.id)
		}
		// An expired lease can be neither granted nor renewed until it has been removed.
		if !errors.Is(err, sdk.ErrLeaseNotFound) || !retry.Sleep(ctx, leaseTick) {
			return granted, err
		}
	}
}

// grantAll grants or renews the leases of prepared events, and returns them.
func (l *leaseMirror) grantAll(ctx context.Context, events []sdk.Event) ([]*leaseCopy, error) {
	set := map[*leaseCopy]struct{}{}
	for _, ev := range events {
		if c := l.bySource[ev.KV.Lease]; c != nil {
			set[c] = struct{}{}
		}
	}
	copies := slices.Collect(maps.Keys(set))
	return copies, eachLease(ctx, copies, func(ctx context.Context, c *leaseCopy) error {
		_, err := l.grant(ctx, c)
		return err
	})
}

// record notes which leases the keys have after the events.
func (l *leaseMirror) record(events []sdk.Event) {
	for _, ev := range events {
		if old := l.byKey[ev.KV.Key]; old != nil {
			delete(l.byKey, ev.KV.Key)
			delete(old.keys, ev.KV.Key)
			if len(old.keys) == 0 {
				l.unused[old] = struct{}{}
			}
		}
		if c := l.bySource[ev.KV.Lease]; c != nil {
			l.byKey[ev.KV.Key], c.keys[ev.KV.Key] = c, ev.KV.ModRevision
			delete(l.unused, c)
		}
	}
}

// tidy revokes the copies that have no keys, and restores those that have lapsed.
func (l *leaseMirror) tidy(ctx context.Context) error {
	unused := slices.Collect(maps.Keys(l.unused))
	clear(l.unused)
	for _, c := range unused {
		c.revoked.Store(true)
		delete(l.bySource, c.source)
	}
	revoking, cancel := l.destContext(ctx)
	defer cancel()
	// A copy that is not revoked expires.
	_ = eachLease(revoking, unused, func(ctx context.Context, c *leaseCopy) error {
		if err := l.dest.Revoke(ctx, c.id); !errors.Is(err, sdk.ErrLeaseNotFound) {
			return err
		}
		return nil
	})

	l.mu.Lock()
	lapsed := slices.Collect(maps.Keys(l.mu.lapsed))
	clear(l.mu.lapsed)
	l.mu.Unlock()
	return l.restore(ctx, lapsed)
}

// restore writes the keys of lapsed copies again. It omits keys that have changed at the source,
// because the watch will deliver those.
func (l *leaseMirror) restore(ctx context.Context, lapsed []*leaseCopy) error {
	var reads []sdk.Op
	for _, c := range lapsed {
		for key := range c.keys {
			reads = append(reads, sdk.OpGet(key))
		}
	}

	for chunk := range slices.Chunk(reads, l.txnOps()) {
		reading, cancel := context.WithTimeout(ctx, l.timeout)
		got, err := l.source.Txn(reading, sdk.Txn{Then: chunk})
		cancel()
		if isOutage(err) {
			l.markLapsed(lapsed...)
			return nil
		}
		if err != nil {
			return err
		}

		var events []sdk.Event
		for _, r := range got.Results {
			if kv, ok := r.Get.First(); ok && l.byKey[kv.Key].keys[kv.Key] == kv.ModRevision {
				events = append(events, sdk.Event{Type: sdk.Put, KV: kv})
			}
		}
		if _, err := l.grantAll(ctx, events); err != nil {
			return err
		}
		if err := l.write(ctx, events); err != nil {
			return err
		}
	}
	return nil
}

func (l *leaseMirror) markLapsed(copies ...*leaseCopy) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range copies {
		l.mu.lapsed[c] = struct{}{}
	}
}

func (l *leaseMirror) tick() int64 { return int64(time.Since(l.began) / leaseTick) }

// schedule plans the next renewal of c.
func (l *leaseMirror) schedule(c *leaseCopy, after time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at := l.tick() + max(1, int64(after/leaseTick))
	l.mu.due[at] = append(l.mu.due[at], c)
}

// renew renews the copies as they become due, until ctx ends.
func (l *leaseMirror) renew(ctx context.Context) {
	var next int64 // the first tick that has not been served
	for range retry.Ticks(ctx, leaseTick) {
		var due []*leaseCopy
		l.mu.Lock()
		for now := l.tick(); next <= now; next++ {
			due = append(due, l.mu.due[next]...)
			delete(l.mu.due, next)
		}
		l.mu.Unlock()

		_ = eachLease(ctx, due, func(ctx context.Context, c *leaseCopy) error {
			if !c.revoked.Load() {
				l.schedule(c, l.renewOnce(ctx, c))
			}
			return nil
		})
	}
}

// renewOnce renews c if the source has answered recently, and returns when to try next.
func (l *leaseMirror) renewOnce(ctx context.Context, c *leaseCopy) time.Duration {
	soon := min(c.ttl/3, sourceCheck)
	if time.Since(l.began)-time.Duration(l.answered.Load()) > max(c.ttl, 3*sourceCheck) {
		return soon
	}

	ctx, cancel := l.destContext(ctx)
	defer cancel()
	_, err := l.dest.KeepAliveOnce(ctx, c.id)
	if errors.Is(err, sdk.ErrLeaseNotFound) {
		l.markLapsed(c)
	} else if err != nil {
		return soon
	}
	return c.ttl / 3
}

// checkSource keeps the field answered up to date, and reports outages, until ctx ends.
func (l *leaseMirror) checkSource(ctx context.Context) {
	down := false
	for range retry.Ticks(ctx, sourceCheck) {
		asking, cancel := context.WithTimeout(ctx, l.timeout)
		_, err := l.source.Get(asking, cmp.Or(l.prefix, "\x00"), sdk.WithCountOnly())
		cancel()

		switch {
		case ctx.Err() != nil:
		case err != nil && !down:
			fmt.Fprintf(l.notes, "Warning: the source does not answer: %v\n"+
				"  Leased keys expire at the destination after two TTLs, and return with the source.\n", err)
		case err == nil && down:
			fmt.Fprintln(l.notes, "The source answers again.")
		}
		if down = err != nil; !down {
			l.answered.Store(int64(time.Since(l.began)))
		}
	}
}

// eachLease calls do for the copies concurrently, and returns the first error.
func eachLease(ctx context.Context, copies []*leaseCopy, do func(context.Context, *leaseCopy) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(leaseCalls)
	for _, c := range copies {
		group.Go(func() error { return do(ctx, c) })
	}
	return group.Wait()
}
