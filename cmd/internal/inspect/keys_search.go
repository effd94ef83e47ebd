package inspect

import (
	"bytes"
	"iter"
	"slices"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

const (
	// writeOrderGain is about how many versions can be read in write order at the cost of one in key order.
	writeOrderGain = 4
	// maxMatches limits the versions that a search in write order collects. With more, one in key order
	// soon fills its page.
	maxMatches = 1000
)

// candidates yields readable keys of a range in order, including all that contain text.
func (r *reader) candidates(keys interval.Range, text []byte) iter.Seq[mvcc.Record] {
	matches, ok := r.searchInWriteOrder(keys, text)
	if !ok {
		return r.permitted(keys, r.at.Live)
	}
	return func(yield func(mvcc.Record) bool) {
		for _, key := range matches {
			if rec := r.at.Get(key); rec != nil && !yield(rec) {
				return
			}
		}
	}
}

// searchInWriteOrder returns the sorted, readable keys of a range that contain text, at any revision. It
// returns false if a search in key order is cheaper.
func (r *reader) searchInWriteOrder(keys interval.Range, text []byte) (matches [][]byte, ok bool) {
	if len(text) == 0 {
		return nil, false
	}
	if cost := r.view.KV.StoredVersions() / writeOrderGain; cost > maxSearched || cost > r.count(keys) {
		return nil, false
	}

	readable := interval.Union(r.permit.Readable(keys)...)
	for key := range r.view.KV.WrittenSince(0) {
		if r.ctxErr() != nil {
			return nil, false
		}
		if !bytes.Contains(key, text) || !readable.Contains(key) {
			continue
		}
		if len(matches) == maxMatches {
			return nil, false
		}
		matches = append(matches, key)
	}
	slices.SortFunc(matches, bytes.Compare)
	return slices.CompactFunc(matches, bytes.Equal), true
}
