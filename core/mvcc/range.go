package mvcc

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// SortTarget and SortOrder have the same values as the fields of etcd's RangeRequest.
type (
	SortTarget int32
	SortOrder  int32
)

const (
	SortKey SortTarget = iota
	SortVersion
	SortCreate
	SortMod
	SortValue
)

const (
	OrderNone SortOrder = iota
	OrderAscend
	OrderDescend
)

// RangeOptions describes a read. As in etcd, an empty End selects only Key, and "\x00" selects all
// keys from Key on. A revision filter is disabled if it is 0. Filters and sorting apply before the
// limit. The count ignores filters and limit.
type RangeOptions struct {
	Key, End             []byte
	Rev                  int64 // <= 0 means the current revision
	Limit                int64 // <= 0 means no limit
	CountOnly            bool
	KeysOnly             bool // applied when the reply is encoded; Records keep their values
	MinMod, MaxMod       int64
	MinCreate, MaxCreate int64
	SortBy               SortTarget
	Order                SortOrder // OrderNone with a SortBy other than SortKey sorts ascending
}

// RangeResult is the result of Range. Its Rev field is the current revision, not the requested one.
// Its More field is true if the limit cut off keys that passed the filters.
type RangeResult struct {
	KVs   []Record
	Count int64
	More  bool
	Rev   int64
	Seen  int64 // number of keys examined individually
}

// inKeyOrder reports whether the options request ascending key order.
func (o *RangeOptions) inKeyOrder() bool {
	return o.SortBy == SortKey && o.Order != OrderDescend
}

func (o *RangeOptions) filtered() bool {
	return o.MinMod != 0 || o.MaxMod != 0 || o.MinCreate != 0 || o.MaxCreate != 0
}

func (o *RangeOptions) passesFilters(r Record) bool {
	create, mod, _, _ := r.revisions()
	return !(o.MaxMod != 0 && mod > o.MaxMod || o.MinMod != 0 && mod < o.MinMod ||
		o.MaxCreate != 0 && create > o.MaxCreate || o.MinCreate != 0 && create < o.MinCreate)
}

func (o *RangeOptions) check() error {
	if o.SortBy < SortKey || o.SortBy > SortValue {
		return fmt.Errorf("%w: sort target %d", ErrUnsupported, o.SortBy)
	}
	if o.Order < OrderNone || o.Order > OrderDescend {
		return fmt.Errorf("%w: sort order %d", ErrUnsupported, o.Order)
	}
	return nil
}

// A snapshot is a readable state. It implements the reads of both View and Tx.
type snapshot struct {
	h          *history
	root       *node
	rev        int64
	compactRev int64
	published  bool // the nodes will not change
}

// resolveRev validates a requested revision and returns the revision to read at.
func (s *snapshot) resolveRev(rev int64) (int64, error) {
	switch {
	case rev > s.rev:
		return 0, fmt.Errorf("%w: requested %d, but the current revision is %d", ErrFutureRev, rev, s.rev)
	case rev <= 0:
		return s.rev, nil
	case rev < s.compactRev:
		return 0, fmt.Errorf("%w: requested %d, but the store is compacted at %d", ErrCompacted, rev, s.compactRev)
	}
	return rev, nil
}

// get returns the newest version of key, if the key exists.
func (s *snapshot) get(key []byte) (Record, bool) {
	ref, ok := lookup(s.h, s.root, key)
	if !ok || ref&tombItem != 0 {
		return nil, false
	}
	return s.h.newest(ref).record(), true
}

// recordAt returns the record of an index item's key at revision rev, if the key existed then.
func (s *snapshot) recordAt(ref uint64, rev int64) (Record, bool) {
	if rev >= s.rev {
		if ref&tombItem != 0 {
			return nil, false
		}
		return s.h.newest(ref).record(), true
	}
	_, e, ok := s.h.versionAt(ref, rev)
	if !ok || e.tombstone() {
		return nil, false
	}
	return e.record(), true
}

func isOpenEnd(end []byte) bool { return len(end) == 1 && end[0] == 0 }

// scan visits the index items in [key, end), including tombstones, in key order.
func (s *snapshot) scan(key, end []byte, yield func(ref uint64) bool) {
	if isOpenEnd(end) {
		end = nil
	} else if bytes.Compare(key, end) >= 0 {
		return
	}
	var it iterator
	it.seek(s.h, s.root, key)
	if end == nil {
		for ref, ok := it.next(); ok && yield(ref); ref, ok = it.next() {
		}
		return
	}
	// Find the index position of the range's end first, so that the loop need not compare keys.
	var stop iterator
	stop.seek(s.h, s.root, end)
	leaf, pos := stop.path[stop.depth].nd, stop.path[stop.depth].i
	for {
		at := &it.path[it.depth]
		for at.i == int(at.nd.n) {
			if at.nd == leaf || !it.nextLeaf() {
				return
			}
		}
		if at.nd == leaf && at.i >= pos {
			return
		}
		ref, _ := it.next()
		if !yield(ref) {
			return
		}
	}
}

// scanAt is like scan, but may leave out keys that do not exist at revision rev. At the current
// revision it leaves out all of them, and skips each subtree that has only tombstones. A busy lock
// has a few live keys among a tombstone for every turn since the last compaction.
func (s *snapshot) scanAt(rev int64, key, end []byte, yield func(ref uint64) bool) {
	if rev < s.rev {
		s.scan(key, end, yield)
	} else if from, to := s.ranks(key, end); from < to {
		s.root.eachLive(from, to, yield)
	}
}

// ranks returns two counts of live keys: those that sort before the range's start, and those that
// sort before its end.
func (s *snapshot) ranks(key, end []byte) (from, to int64) {
	from = rank(s.h, s.root, key)
	if isOpenEnd(end) {
		return from, int64(s.root.countLive())
	}
	if bytes.Compare(key, end) >= 0 {
		return from, from
	}
	return from, rank(s.h, s.root, end)
}

// Range reads the keys that o selects. At the current revision, counting the keys takes O(log n)
// time. Reading a page in ascending or descending key order takes time proportional to the page's
// size. With an older revision, a filter or another sort order, Range examines every key in the
// range, except that a View remembers the oldest and the last modified key of each subtree.
func (s *snapshot) Range(o RangeOptions) (RangeResult, error) {
	rev, err := s.resolveRev(o.Rev)
	if err != nil {
		return RangeResult{}, err
	}
	if err := o.check(); err != nil {
		return RangeResult{}, err
	}
	res := RangeResult{Rev: s.rev}
	switch {
	case len(o.End) == 0:
		s.rangePoint(&o, rev, &res)
	case rev == s.rev:
		s.rangeCurrent(&o, &res)
	default:
		s.rangePast(&o, rev, &res)
	}
	return res, nil
}

// RangeEach is like Range, but calls yield for each record in key order until the limit is reached
// or yield returns false. It returns ErrUnsupported for any other order.
func (s *snapshot) RangeEach(o RangeOptions, yield func(Record) bool) error {
	rev, err := s.resolveRev(o.Rev)
	if err != nil {
		return err
	}
	if err := o.check(); err != nil {
		return err
	}
	if !o.inKeyOrder() || o.CountOnly {
		return fmt.Errorf("%w: RangeEach supports only ascending key order without CountOnly; use Range", ErrUnsupported)
	}
	filtered, left := o.filtered(), o.Limit
	visit := func(ref uint64) bool {
		r, ok := s.recordAt(ref, rev)
		if !ok || filtered && !o.passesFilters(r) {
			return true
		}
		left--
		return yield(r) && left != 0
	}
	if len(o.End) == 0 {
		if ref, ok := lookup(s.h, s.root, o.Key); ok {
			visit(ref)
		}
		return nil
	}
	s.scanAt(rev, o.Key, o.End, visit)
	return nil
}

func (s *snapshot) rangePoint(o *RangeOptions, rev int64, res *RangeResult) {
	ref, ok := lookup(s.h, s.root, o.Key)
	if !ok {
		return
	}
	r, ok := s.recordAt(ref, rev)
	if !ok {
		return
	}
	res.Count = 1
	if !o.CountOnly && o.passesFilters(r) {
		res.KVs = []Record{r}
	}
}

// rangeCurrent reads a range at the current revision.
func (s *snapshot) rangeCurrent(o *RangeOptions, res *RangeResult) {
	from, to := s.ranks(o.Key, o.End)
	res.Count = to - from
	if o.CountOnly || res.Count == 0 {
		return
	}
	if x, ok := o.extreme(); ok && s.published {
		res.KVs, res.More = []Record{s.h.newest(x.find(s.h, s.root, from, to)).record()}, res.Count > 1
		res.Seen = res.Count // as in a Tx, because the limit on a txn's reads must not depend on a cache
		return
	}
	if o.filtered() || o.SortBy != SortKey {
		s.collect(o, s.rev, res)
		return
	}
	n := res.Count
	if o.Limit > 0 && o.Limit < n {
		n, res.More = o.Limit, true
	}
	var it iterator
	if o.Order == OrderDescend {
		it.seekRank(s.root, uint64(to-n))
	} else {
		it.seekRank(s.root, uint64(from))
	}
	res.KVs = make([]Record, 0, n)
	for int64(len(res.KVs)) < n {
		ref, ok := it.next()
		if !ok {
			panic("mvcc: the index contains fewer live keys than its stored count")
		}
		if ref&tombItem == 0 {
			res.KVs = append(res.KVs, s.h.newest(ref).record())
		}
	}
	if o.Order == OrderDescend {
		slices.Reverse(res.KVs)
	}
}

// rangePast reads a range at an older revision, where counting requires a scan.
func (s *snapshot) rangePast(o *RangeOptions, rev int64, res *RangeResult) {
	if o.CountOnly {
		s.scan(o.Key, o.End, func(ref uint64) bool {
			res.Seen++
			if _, ok := s.recordAt(ref, rev); ok {
				res.Count++
			}
			return true
		})
		return
	}
	s.collect(o, rev, res)
}

// collect scans the range, then filters, sorts and limits the records, in that order.
func (s *snapshot) collect(o *RangeOptions, rev int64, res *RangeResult) {
	inOrder, past, filtered := o.inKeyOrder(), rev < s.rev, o.filtered()
	var count int64
	s.scanAt(rev, o.Key, o.End, func(ref uint64) bool {
		res.Seen++
		r, ok := s.recordAt(ref, rev)
		if !ok {
			return true
		}
		count++
		if filtered && !o.passesFilters(r) {
			return true
		}
		if inOrder && o.Limit > 0 && int64(len(res.KVs)) == o.Limit {
			res.More = true
			return past // at a past revision, the scan must go on to count all keys
		}
		// Every waiter of a lock reads its predecessor this way. Keep only the best record, so that
		// a long queue is not copied and sorted for each of them.
		if o.Limit == 1 && len(res.KVs) == 1 {
			res.More = true
			if o.precedes(r, res.KVs[0]) {
				res.KVs[0] = r
			}
			return true
		}
		res.KVs = append(res.KVs, r)
		return true
	})
	if past {
		res.Count = count
	}
	if !inOrder {
		sortRecords(res.KVs, o.SortBy, o.Order == OrderDescend)
		if o.Limit > 0 && int64(len(res.KVs)) > o.Limit {
			res.KVs, res.More = slices.Clone(res.KVs[:o.Limit]), true
		}
	}
}

// precedes reports whether r sorts before a record with a smaller key. It agrees with sortRecords.
func (o *RangeOptions) precedes(r, smallerKey Record) bool {
	order := 1
	switch o.SortBy {
	case SortKey:
	case SortValue:
		order = bytes.Compare(r.Value(), smallerKey.Value())
	default:
		order = cmp.Compare(sortNumber(r, o.SortBy), sortNumber(smallerKey, o.SortBy))
	}
	if o.Order == OrderDescend {
		return order > 0
	}
	return order < 0
}

// sortNumber returns the field of r that SortVersion, SortCreate or SortMod selects.
func sortNumber(r Record, by SortTarget) int64 {
	create, mod, version, _ := r.revisions()
	switch by {
	case SortVersion:
		return version
	case SortCreate:
		return create
	}
	return mod
}

// sortRecords sorts records that are in key order. Ties stay in key order, so that all members
// return the same result.
func sortRecords(rs []Record, by SortTarget, descend bool) {
	sign := 1
	if descend {
		sign = -1
	}
	if by == SortKey {
		if descend {
			slices.Reverse(rs)
		}
		return
	}
	if by == SortValue {
		slices.SortStableFunc(rs, func(a, b Record) int { return sign * bytes.Compare(a.Value(), b.Value()) })
		return
	}
	type ranked struct {
		n int64
		r Record
	}
	tmp := make([]ranked, len(rs))
	for i, r := range rs {
		tmp[i] = ranked{sortNumber(r, by), r}
	}
	slices.SortStableFunc(tmp, func(a, b ranked) int { return sign * cmp.Compare(a.n, b.n) })
	for i := range tmp {
		rs[i] = tmp[i].r
	}
}
