package consul

import (
	"context"
	"hash/maphash"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/onelevel"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
	"github.com/musterhq/muster/sdk"
)

// A detail says what a listing must contain.
type detail struct {
	keysOnly bool
	// separator, if set with keysOnly, lets the newest key of a subfolder stand for all of them.
	separator string
}

const (
	// firstPage is the number of keys that a listing with a separator reads first.
	firstPage = 512
	// requestCost is the number of keys that take as long to read as one more request to a member.
	requestCost = 256
	// searchTimePerKey limits the search for large subfolders to about the time that reading all keys
	// would take. The search is slow if the members are far away, or are etcd, which counts the rest
	// of the range for each page.
	searchTimePerKey = 2 * time.Microsecond
)

// flatFolders remembers the sizes of recently listed folders that have no large subfolder, so that
// their next listing takes one request. An entry holds half a level's hash, and the size.
type flatFolders [256]atomic.Uint64

// size returns the number of keys that l had, or 0 if that is unknown.
func (f *flatFolders) size(l onelevel.Level) int64 {
	hash := maphash.Comparable(rangeSeed, l)
	if entry := f[uint8(hash)].Load(); entry>>32 == hash>>32 {
		return int64(uint32(entry))
	}
	return 0
}

func (f *flatFolders) setSize(l onelevel.Level, keys int64) {
	hash := maphash.Comparable(rangeSeed, l)
	f[uint8(hash)].Store(hash>>32<<32 | uint64(uint32(keys)))
}

// readLevel runs a query that has a separator. The reads in the result are in key order, and their
// counts include the keys that they leave out.
func (a *API) readLevel(ctx context.Context, q keyQuery) (sdk.TxnResult, error) {
	level := onelevel.Level{Prefix: q.ranges[0].key, Separator: q.separator, RequestCost: requestCost}
	read := func(ops []sdk.Op) (sdk.TxnResult, error) { return a.cfg.Client.Txn(ctx, sdk.Txn{Then: nestOps(ops)}) }
	spans, limit := q.spans(), firstPage+a.flatFolders.size(level)
	var ops []sdk.Op
	for _, s := range spans {
		ops = append(ops, s.op(sdk.OpGet, "", append(q.options(), sdk.WithLimit(limit))...))
	}
	res, err := read(ops)
	if err != nil {
		return res, err
	}

	var parts []onelevel.Part
	keys, more := int64(0), false
	for i, page := range readsIn(res.Results) {
		keys, more = keys+page.Count, more || page.More
		parts = append(parts, a.splitSpan(ctx, level, spans[i], page)...)
	}
	flat := !slices.ContainsFunc(parts, func(p onelevel.Part) bool { return p.InFolder })
	if flat && keys > firstPage {
		a.flatFolders.setSize(level, keys)
	} else if limit > firstPage {
		a.flatFolders.setSize(level, 0)
	}
	if !more {
		return res, nil
	}

	res, err = a.readParts(ctx, q, parts)
	if err == nil || flat || relaylimit.Rejected(err) || sdk.IsTransient(err) {
		return res, err
	}
	return read(q.ops()) // the parts may exceed the cluster's limits, or their revision may be compacted
}

// readParts reads parts at one revision. It reads only the newest key of a subfolder.
func (a *API) readParts(ctx context.Context, q keyQuery, parts []onelevel.Part) (all sdk.TxnResult, _ error) {
	for chunk := range slices.Chunk(parts, onelevel.PartsPerTxn) {
		ops := make([]sdk.Op, len(chunk))
		for i, part := range chunk {
			opts := append(q.options(), sdk.WithRev(all.Header.Revision))
			if part.InFolder {
				opts = append(opts, sdk.WithLimit(1), sdk.WithSort(sdk.SortByMod, sdk.Descending))
			}
			ops[i] = keySpan{part.Key, part.End}.op(sdk.OpGet, "", opts...)
		}
		res, err := a.cfg.Client.Txn(ctx, sdk.Txn{Then: nestOps(ops)})
		if err != nil {
			return all, err
		}
		if all.Results == nil {
			all.Header = res.Header
		}
		all.Results = append(all.Results, res.Results...)
	}
	return all, nil
}

// splitSpan divides s around its large subfolders. It gets the first page of s.
func (a *API) splitSpan(ctx context.Context, l onelevel.Level, s keySpan, first *sdk.GetResult) []onelevel.Part {
	whole := onelevel.Part{Key: s.key, End: s.end}
	if first.Count <= firstPage {
		return []onelevel.Part{whole}
	}
	until := time.Now().Add(time.Duration(first.Count) * searchTimePerKey)
	return l.Split(whole, pageOf(first), func(from string, limit int64) (onelevel.Page, bool) {
		if time.Now().After(until) {
			return onelevel.Page{}, false
		}
		res, err := a.cfg.Client.Get(ctx, from,
			sdk.WithRange(s.end), sdk.WithLimit(limit), sdk.WithKeysOnly(), sdk.WithSerializable())
		return pageOf(&res), err == nil // the read of the parts reports an error that lasts
	})
}

func pageOf(res *sdk.GetResult) onelevel.Page {
	page := onelevel.Page{Keys: make([]string, len(res.KVs)), Count: res.Count}
	for i, kv := range res.KVs {
		page.Keys[i] = kv.Key
	}
	return page
}

// readsIn returns the reads in results, including those of nested transactions.
func readsIn(results []sdk.OpResult) (reads []*sdk.GetResult) {
	for _, r := range results {
		if r.Txn != nil {
			reads = append(reads, readsIn(r.Txn.Results)...)
		} else if r.Get != nil {
			reads = append(reads, r.Get)
		}
	}
	return reads
}

// pairs returns the existing keys of s in order, and their number. If the query has a separator, the
// pairs have only a key and its ModifyIndex, and leave out most keys of large subfolders.
func (s keySnapshot) pairs() (pairs []pair, count int) {
	size := len(s.keys)
	for _, read := range s.level {
		size += len(read.KVs)
	}
	pairs = make([]pair, 0, size)

	for _, read := range s.level {
		for _, kv := range read.KVs {
			pairs = append(pairs, pair{Key: kv.Key, ModifyIndex: kv.ModRevision + s.offset})
		}
		count += int(read.Count)
	}
	for _, key := range s.sortedKeys() {
		if e := s.keys[key]; e.exists() {
			pairs = append(pairs, e.pair(key, s.offset))
			count++
		}
	}
	return pairs, count
}
