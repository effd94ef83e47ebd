package link

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

const (
	// maxPrevBytes limits the previous values that one transaction returns.
	maxPrevBytes = 16 << 20
	// maxRevisionReads limits the past revisions that a relist reads to find local writes.
	maxRevisionReads = 1000
)

// matches reports whether the contents are those that the cursor describes.
func (c *contents) matches(cursor linkstate.Cursor) bool {
	return c.entries != nil && c.count == cursor.Count && cursor.Sum != nil && *cursor.Sum == c.sum
}

// writtenAt returns a local revision after which the link has not written to the replica.
func (c *replicator) writtenAt() int64 { return cmp.Or(c.cursor.Written, c.cursorRev) }

// lastWritten returns the contents that the link left in the replica. Their entries are nil if
// neither this process nor the local history has them.
func (c *replicator) lastWritten(ctx context.Context) (contents, error) {
	if c.unedited.matches(c.cursor) {
		return c.unedited, nil
	}
	past := contents{entries: map[string]entry{}}
	_, err := scan(ctx, c.cfg.Client, c.to, c.writtenAt(), func(kv sdk.KV) error {
		past.entries[kv.Key] = entryOf(kv.Key, change{value: kv.Value})
		past.replace(c.counted, kv.Key, entry{}, past.entries[kv.Key])
		return nil
	})
	if err != nil && !errors.Is(err, sdk.ErrCompacted) {
		return contents{}, c.explainLocal("reading", err)
	}
	if err != nil || !past.matches(c.cursor) {
		return contents{}, nil
	}
	return past, nil
}

// localEdits returns those of the keys that were changed locally. All of the keys differ from the
// source's listing, which is wanted. The argument edited is the result of load.
func (c *replicator) localEdits(
	ctx context.Context, keys []string, wanted map[string]sdk.KV, edited bool,
) (edits []string, err error) {
	var past contents
	if edited {
		if past, err = c.lastWritten(ctx); err != nil {
			return nil, err
		}
	}
	undecided := map[int64][]string{}
	for _, key := range keys {
		// If the source has not changed a key since it was copied, the difference is local.
		kv, listed := wanted[key]
		copied := listed && kv.ModRevision <= c.cursor.Source.Revision && (kv.Lease == 0 || c.cursor.Leased)
		switch rev := c.held.revs[key]; {
		case rev > c.writtenAt():
			edits = append(edits, key)
		case past.entries != nil:
			if past.entries[key] != c.held.entries[key] {
				edits = append(edits, key)
			}
		case edited && copied && c.cursor.Skipped == 0:
			edits = append(edits, key)
		case edited && rev != 0:
			undecided[rev] = append(undecided[rev], key)
		}
	}
	put, err := c.putLocally(ctx, undecided)
	return append(edits, put...), err
}

// putLocally returns those of the keys that the link did not put. They are grouped by the revision
// of their last change. The link stores the cursor in every transaction that puts a key, so a
// revision that did not change the cursor is a local write. Only the latest maxRevisionReads
// revisions are checked, and none that is compacted.
func (c *replicator) putLocally(ctx context.Context, keys map[int64][]string) (edits []string, err error) {
	revs := slices.Sorted(maps.Keys(keys))
	for _, rev := range slices.Backward(revs[max(0, len(revs)-maxRevisionReads):]) {
		r, err := c.cfg.Client.Get(ctx, c.cursorKey, sdk.WithRev(rev), sdk.WithKeysOnly())
		switch {
		case errors.Is(err, sdk.ErrCompacted):
			return edits, nil
		case err != nil:
			return nil, c.explainLocal("reading", err)
		case len(r.KVs) == 0 || r.KVs[0].ModRevision != rev:
			edits = append(edits, keys[rev]...)
		}
	}
	return edits, nil
}

// withPrev makes the operations for the leading keys return the values that they replace.
func (c *replicator) withPrev(ops []sdk.Op, b batch, keys []string) []sdk.Op {
	if c.registry {
		return ops
	}
	bytes := 0
	for i, key := range keys[:len(ops)] {
		if bytes += c.held.entries[key].size; bytes > maxPrevBytes {
			break
		}
		ops[i] = b[key].op(key, sdk.WithPrevKV())
	}
	return ops
}

// replacedEdits returns the keys whose local changes were lost in a transaction that wrote a part
// of b. It must be called before that part is recorded.
func (c *replicator) replacedEdits(b batch, results []sdk.OpResult) (keys []string) {
	for _, r := range results {
		var prev []sdk.KV
		switch {
		case r.Txn != nil:
			keys = append(keys, c.replacedEdits(b, r.Txn.Results)...)
		case r.Delete != nil:
			prev = r.Delete.Prev
		case r.Put != nil && r.Put.Prev != nil:
			prev = []sdk.KV{*r.Put.Prev}
		}
		for _, kv := range prev {
			was := entryOf(kv.Key, change{value: kv.Value})
			if was != c.held.entries[kv.Key] && was != entryOf(kv.Key, b[kv.Key]) {
				keys = append(keys, kv.Key)
			}
		}
	}
	return keys
}

// noteOverwritten logs local changes that the link overwrites, and has the next cursor name them.
func (c *replicator) noteOverwritten(keys ...string) {
	slices.Sort(keys)
	for _, key := range keys {
		c.log.Warn("overwriting a local deletion, or a key that both clusters have changed", "key", key)
	}
	c.overwritten = c.overwritten.Add(time.Now(), keys...)
}
