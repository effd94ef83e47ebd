package queue

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// An orphan is an item under held/ whose lease marker is gone, or an offer whose consumer's key
// under present/ is gone. This file finds orphans. Its functions read at the revision rev, or at
// the current one if rev is 0.
//
// Members count keys without visiting them, so a search among many delayed items starts by
// counting. A delay's marker has at least one item, and each write of it adds at least one. An item
// that leaves before the marker is deleted is counted under marks/withdrawn/. A range of markers
// therefore has no orphans if it has as many items as markers, or as the markers have had writes
// less withdrawals. An item that was deleted by hand can hide an orphan in its range. For that
// reason each search has different ranges, and the dispatcher makes one without counting.

const (
	// manyDelayed is the number of delayed items, or of markers, from which counting is worthwhile.
	manyDelayed = 128
	// countedRanges is the number of ranges in which a search counts separately.
	countedRanges = 12
	// keysPerCount is the number of keys that can be listed for the cost of counting one range.
	keysPerCount = 8
	// keysPerPage limits a listing of keys without their values.
	keysPerPage = 5000
)

// A census holds the sizes that decide how to search for orphans.
type census struct {
	claimed, delayed int64 // items
	delays           int64 // markers of delayed items
}

func (q *Queue) censusOps(rev int64) (ops []sdk.Op) {
	for _, prefix := range []string{held + working, held + delayed, marks + delayed} {
		ops = append(ops, spanOf(q.key(prefix)).get(rev, sdk.WithCountOnly()))
	}
	return ops
}

// censusOf returns the census of a transaction that ends with [Queue.censusOps].
func censusOf(r sdk.TxnResult) census {
	counts := r.Results[len(r.Results)-3:]
	return census{claimed: counts[0].Get.Count, delayed: counts[1].Get.Count, delays: counts[2].Get.Count}
}

// A span is the range of keys from start up to, but not including, end.
type span struct{ start, end string }

func spanOf(prefix string) span { return span{prefix, sdk.PrefixEnd(prefix)} }

func (s span) under(prefix string) span { return span{prefix + s.start, prefix + s.end} }

func (s span) get(rev int64, opts ...sdk.Option) sdk.Op {
	return sdk.OpGet(s.start, append(opts, sdk.WithRange(s.end), sdk.WithRev(rev))...)
}

// An orphanSpan is a range under held/ whose items, if it has any, are orphans.
type orphanSpan struct {
	span
	missing string // the prefix of the owners that are gone: marks or present
	asOf    int64  // items that were written after this revision may have an owner
}

// ownedBy returns the span whose items are orphans because the marker's key under the prefix
// missing did not exist at the revision asOf.
func (q *Queue) ownedBy(missing, marker string, asOf int64) orphanSpan {
	if missing == present {
		return orphanSpan{spanOf(q.offers(marker)), missing, asOf}
	}
	return orphanSpan{spanOf(q.key(held, marker, "/")), missing, asOf}
}

// findAbandoned finds the orphans among claims and offers.
func (q *Queue) findAbandoned(ctx context.Context, rev int64) ([]orphanSpan, error) {
	names := spanOf(working)
	r, err := q.readAll(ctx, append(q.sectionOps(rev, names), names.under(q.key(present)).get(rev)))
	if err != nil {
		return nil, err
	}

	s := q.newSection(names, r)
	s.present = namesUnder(q.key(present), r[2].KVs)
	return q.searchSection(ctx, rev, s)
}

// findDue finds the orphans among delayed items. With the zero census, it does not rely on counts.
func (q *Queue) findDue(ctx context.Context, rev int64, n census) (found []orphanSpan, err error) {
	ranges := []span{spanOf(delayed)}
	// If nearly every range has a marker with several items, counting would rule out none.
	if n.delays >= manyDelayed && n.delayed-n.delays < max(4*countedRanges, n.delays/2) {
		if ranges, err = q.findUnevenRanges(ctx, rev); err != nil {
			return nil, err
		}
	}

	var reads []sdk.Op
	for _, names := range ranges {
		reads = append(reads, q.sectionOps(rev, names)...)
		reads = append(reads, names.under(q.key(withdrawn)).get(rev))
	}
	r, err := q.readAll(ctx, reads)
	if err != nil {
		return nil, err
	}

	for i, names := range ranges {
		markers, held, withdrawals := r[3*i], r[3*i+1], r[3*i+2]
		if n.delayed >= manyDelayed && countWrites(markers.KVs)-countWrites(withdrawals.KVs) == held.Count {
			continue
		}
		some, err := q.searchSection(ctx, rev, q.newSection(names, r[3*i:]))
		if err != nil {
			return nil, err
		}
		found = append(found, some...)
	}
	return found, nil
}

func countWrites(kvs []sdk.KV) (n int64) {
	for _, kv := range kvs {
		n += kv.Version
	}
	return n
}

// findUnevenRanges divides the names of the delays' markers at random, and returns the ranges in
// which the numbers of markers and of items differ.
func (q *Queue) findUnevenRanges(ctx context.Context, rev int64) (uneven []span, err error) {
	bounds := []string{delayed, sdk.PrefixEnd(delayed)}
	for range countedRanges - 1 {
		bounds = append(bounds, fmt.Sprintf("%s%x", delayed, rand.Int64N(1<<62))) // like the SDK's lease IDs
	}
	slices.Sort(bounds)

	var reads []sdk.Op
	for i := range countedRanges {
		for _, prefix := range []string{marks, held} {
			reads = append(reads, span{bounds[i], bounds[i+1]}.under(q.key(prefix)).get(rev, sdk.WithCountOnly()))
		}
	}
	r, err := q.readAll(ctx, reads)
	if err != nil {
		return nil, err
	}

	for i := range countedRanges {
		if r[2*i].Count != r[2*i+1].Count {
			uneven = append(uneven, span{bounds[i], bounds[i+1]})
		}
	}
	return uneven, nil
}

// A section is a range under held/, with the owners that existed in it at the revision asOf.
type section struct {
	span
	items           int64
	marked, present map[string]bool // by the marker's name
	asOf            int64
}

// sectionOps returns the reads for a range of markers' names, whose results newSection needs.
func (q *Queue) sectionOps(rev int64, names span) []sdk.Op {
	return []sdk.Op{names.under(q.key(marks)).get(rev), names.under(q.key(held)).get(rev, sdk.WithCountOnly())}
}

func (q *Queue) newSection(names span, r []sdk.GetResult) section {
	return section{
		span: names.under(q.key(held)), items: r[1].Count,
		marked: namesUnder(q.key(marks), r[0].KVs), asOf: r[0].Header.Revision,
	}
}

func namesUnder(prefix string, kvs []sdk.KV) map[string]bool {
	names := make(map[string]bool, len(kvs))
	for _, kv := range kvs {
		names[kv.Key[len(prefix):]] = true
	}
	return names
}

// searchSection finds the orphans in s. It lists the items' keys, unless it is cheaper to look
// between the markers.
func (q *Queue) searchSection(ctx context.Context, rev int64, s section) (found []orphanSpan, err error) {
	if s.items > keysPerCount*int64(len(s.marked)) {
		return q.gapsOf(s), nil
	}

	for more := s.items > 0; more; {
		r, err := q.client.Get(ctx, s.start,
			sdk.WithRange(s.end), sdk.WithRev(rev), sdk.WithKeysOnly(), sdk.WithLimit(keysPerPage))
		if err != nil {
			return nil, err
		}
		for _, kv := range r.KVs {
			switch marker := q.markerOf(kv.Key); {
			case kv.ModRevision > s.asOf:
			case !s.marked[marker]:
				found = append(found, q.ownedBy(marks, marker, s.asOf))
			case isOffer(kv.Key) && !s.present[marker]:
				found = append(found, q.ownedBy(present, marker, s.asOf))
			}
		}
		if more = r.More; more {
			s.start = r.KVs[len(r.KVs)-1].Key + "\x00"
		}
	}
	return slices.Compact(found), nil
}

// gapsOf returns all parts of s that have no owner.
func (q *Queue) gapsOf(s section) (gaps []orphanSpan) {
	var folders []string
	for marker := range s.marked {
		folders = append(folders, q.key(held, marker, "/"))
		if strings.HasPrefix(marker, working) && !s.present[marker] {
			gaps = append(gaps, q.ownedBy(present, marker, s.asOf))
		}
	}
	slices.Sort(folders)

	for _, folder := range folders {
		gaps = append(gaps, orphanSpan{span{s.start, folder}, marks, s.asOf})
		s.start = sdk.PrefixEnd(folder)
	}
	return append(gaps, orphanSpan{s.span, marks, s.asOf})
}
