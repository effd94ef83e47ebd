package queue

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/sdk"
)

// A State says what an item is waiting for. As in [Stats], it is the state that the item should be
// in, even if no consumer has moved it there yet.
type State = queueitem.State

// The states of an item.
const (
	StateReady   = queueitem.Ready
	StateDelayed = queueitem.Delayed
	StateClaimed = queueitem.Claimed
	StateDead    = queueitem.Dead
)

// Each search for the next items of a listing may read the keys of all delayed items. A long listing
// therefore finds more items each time.
const (
	firstFound = 1 << 10
	maxFound   = 1 << 17
)

// Items yields the items that have one of the given states, or all if none is given. It yields them
// in the order of their IDs, which is the order of delivery, and skips the IDs that do not sort after
// the given one. An item appears at most once, even if its state changes meanwhile. Items needs only
// the permission to read, and ends after the first error. A malformed item is not an error: its
// Reason says so, and it can be canceled.
func (q *Queue) Items(ctx context.Context, after string, states ...State) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		l := &listing{Queue: q, after: after, yield: yield}
		for _, s := range states {
			if !slices.Contains([]State{StateReady, StateDelayed, StateClaimed, StateDead}, s) {
				yield(Entry{}, q.describe(fmt.Errorf("%w: %q is not a state of an item", sdk.ErrInvalid, s)))
				return
			}
		}

		for limit := firstFound; ; limit = min(8*limit, maxFound) {
			more, err := l.yieldNext(ctx, limit, states)
			if err != nil && !errors.Is(err, sdk.ErrCompacted) {
				yield(Entry{}, q.describe(err))
				return
			}
			if err == nil && !more {
				return
			}
		}
	}
}

// A listing is the state of one loop over [Queue.Items].
type listing struct {
	entryReader
	after string // the last ID that was listed
	yield func(Entry, error) bool
	due   map[int64]time.Time // by lease
}

// yieldNext yields up to limit items as of one revision, and reports whether to continue.
func (l *listing) yieldNext(ctx context.Context, limit int, states []State) (more bool, err error) {
	rev, err := l.currentRevision(ctx)
	if err != nil {
		return false, err
	}
	s := &snapshot{client: l.client, rev: rev}
	places := queueitem.Find(s.store(ctx), l.prefix, l.after+"\x00", limit, states...)
	if s.err != nil {
		return false, s.err
	}

	l.due = map[int64]time.Time{}
	for page := range slices.Chunk(places, bulkLen) {
		if more, err := l.yieldPage(ctx, rev, page); !more {
			return false, err
		}
		l.after = page[len(page)-1].ID
	}
	return len(places) == limit, nil
}

func (l *listing) yieldPage(ctx context.Context, rev int64, places []queueitem.Place) (more bool, err error) {
	var reads []sdk.Op
	for _, p := range places {
		reads = append(reads, sdk.OpGet(p.Key, sdk.WithRev(rev)))
	}
	results, err := l.readAll(ctx, reads)
	if err != nil {
		return false, err
	}

	var page []sdk.KV
	byID := map[string]queueitem.Place{}
	for i, p := range places {
		kv, _ := results[i].First()
		r, err := p.Describe(kv.Value)
		if err != nil {
			r = queueitem.Record{Reason: "its key holds a value that is " + err.Error(), Value: kv.Value}
		}
		if !errors.Is(err, queueitem.ErrNewerFormat) { // which yieldAll reports
			kv.Value = r.Encode()
		}
		if err := l.readDue(ctx, p.Delay); err != nil {
			return false, err
		}
		page, byID[p.ID] = append(page, kv), p
	}

	return l.yieldAll(ctx, page, func(e Entry, err error) bool {
		e.State, e.Due = byID[e.ID].State, l.due[byID[e.ID].Delay]
		return l.yield(e, err)
	}), nil
}

// readDue records when a delay's lease ends, unless that is known or the lease is 0.
func (l *listing) readDue(ctx context.Context, lease int64) error {
	if _, ok := l.due[lease]; ok || lease == 0 {
		return nil
	}
	info, err := l.client.TimeToLive(ctx, lease, false)
	if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
		return err
	}
	l.due[lease] = time.Now().Add(max(info.Remaining, 0))
	return nil
}

func (q *Queue) currentRevision(ctx context.Context) (int64, error) {
	r, err := q.client.Get(ctx, q.key(ready), sdk.WithCountOnly())
	return r.Header.Revision, err
}

// recordsPerPage limits a read of markers or of claims, whose values are short.
const recordsPerPage = 1000

// A snapshot reads the store at one revision.
type snapshot struct {
	client *sdk.Client
	rev    int64
	err    error // the first error; no keys are yielded after it
}

func (s *snapshot) store(ctx context.Context) queueitem.Store {
	return func(prefix string, whole bool) queueitem.Folder { return s.folder(ctx, prefix, whole) }
}

// folder returns a reader of the keys under prefix, which keeps the page that it read last.
func (s *snapshot) folder(ctx context.Context, prefix string, whole bool) queueitem.Folder {
	all := spanOf(prefix)
	opts := []sdk.Option{sdk.WithRange(all.end), sdk.WithRev(s.rev), sdk.WithLimit(recordsPerPage)}
	if !whole {
		opts = append(opts[:2], sdk.WithLimit(keysPerPage), sdk.WithKeysOnly())
	}

	var page []sdk.KV
	var pageEnd string // page has all keys from the last start up to this one
	return func(start, end string) iter.Seq[sdk.KV] {
		return func(yield func(sdk.KV) bool) {
			for ; start < end && s.err == nil; start = pageEnd {
				if start >= pageEnd {
					var r sdk.GetResult
					r, s.err = s.client.Get(ctx, start, opts...)
					page, pageEnd = r.KVs, all.end
					if r.More {
						pageEnd = page[len(page)-1].Key + "\x00"
					}
				}

				first, _ := slices.BinarySearchFunc(page, sdk.KV{Key: start}, byKey)
				for _, kv := range page[first:] {
					if kv.Key >= end || !yield(kv) {
						return
					}
				}
			}
		}
	}
}
