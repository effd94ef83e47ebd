package machine

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"github.com/musterhq/muster/core/mvcc"
)

// maxCachedSizes bounds the entries of a sizeCache.
const maxCachedSizes = 4096

// A sizeCache remembers the total size of the values in ranges of a sequence's keys. It is not
// replicated state: it returns exactly what a scan would, so a member that has lost it is only slower.
type sizeCache map[[sha256.Size]byte]cachedSize // by a digest of the bounds, which may be long

type cachedSize struct{ bytes, rev int64 }

// measure returns the size of the values in [key, end). The bounds must have the same length. A
// repeated call examines only the store's changes since the last, unless the range has changed too.
func (c *sizeCache) measure(store *mvcc.Store, key, end []byte) (int64, error) {
	id, v := sha256.Sum256(slices.Concat(key, end)), store.Publish()
	size, known := (*c)[id]
	if !known || !isUnchanged(v, key, end, size.rev, store.Count(key, end)) {
		size.bytes = 0
		add := func(r mvcc.Record) bool { size.bytes += int64(len(r.Value())); return true }
		if err := v.RangeEach(mvcc.RangeOptions{Key: key, End: end}, add); err != nil {
			return 0, err
		}
	}

	if *c == nil || !known && len(*c) >= maxCachedSizes {
		*c = sizeCache{}
	}
	(*c)[id] = cachedSize{size.bytes, v.Rev()}
	return size.bytes, nil
}

// isUnchanged reports whether no key in [key, end) has changed after revision rev. It returns false if
// it cannot tell from at most limit events.
func isUnchanged(v *mvcc.View, key, end []byte, rev, limit int64) bool {
	unchanged := rev >= v.CompactRev()
	err := v.Events(rev+1, v.Rev(), func(e mvcc.Event) bool {
		limit--
		k := e.KV.Key()
		unchanged = unchanged && limit >= 0 && (bytes.Compare(k, key) < 0 || bytes.Compare(k, end) >= 0)
		return unchanged
	})
	return unchanged && err == nil
}
