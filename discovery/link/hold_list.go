package link

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// A difference is a key of the replica that the source lacks, or has with another value.
type difference struct {
	source sdk.KV // zero if the source lacks the key
	rev    int64  // the local revision of the key's last change
	local  bool   // the key was written locally, or was already held
	// unordered is set for a local write that may be newer than the source's changes after the cursor.
	unordered bool
}

// withoutHeld returns the listing without the keys that are known to differ from it.
func (c *replicator) withoutHeld(wanted map[string]sdk.KV) map[string]sdk.KV {
	if c.cursor.Held.Count == 0 {
		return wanted
	}
	wanted = maps.Clone(wanted)
	maps.DeleteFunc(wanted, func(key string, _ sdk.KV) bool { return c.cursor.Held.Covers(c.held.revs[key]) })
	return wanted
}

// holdsUnknown reports whether the replica may have held keys that the cursor does not describe.
func (c *replicator) holdsUnknown() bool {
	return !c.registry && c.cursor.Held.Version != linkstate.HeldVersion
}

// holdOlder removes the changes from b that may replace a newer value, and holds their keys. The
// batch makes the replica equal to wanted, the source's listing. holdOlder returns the keys
// whose local deletion the batch undoes.
func (c *replicator) holdOlder(
	ctx context.Context, src *source, b batch, wanted map[string]sdk.KV, edits []string,
) (overwritten []string, err error) {
	edited := map[string]bool{}
	for _, key := range edits {
		edited[key] = true
	}
	was, diffs := c.cursor.Held, map[string]difference{}
	for key := range b {
		if rev := c.held.revs[key]; rev > c.holds.accepted {
			local := edited[key] || was.Covers(rev)
			diffs[key] = difference{source: wanted[key], rev: rev, local: local, unordered: local && rev > was.Seen}
		}
	}

	added, err := c.addedKeys(ctx, src, diffs)
	if err != nil {
		return nil, src.explain(err)
	}

	c.holds.keys = map[string]hold{}
	for _, key := range slices.Concat(c.newerValues(diffs), added) {
		c.hold(key, hold{source: entryOf(key, b[key])})
		delete(b, key)
	}
	for key := range c.retained {
		c.hold(key, hold{})
	}
	for key := range c.loggedHolds {
		if _, held := c.holds.keys[key]; !held {
			c.unhold(key)
		}
	}

	for key := range b {
		if edited[key] && !c.held.has(key) && c.holds.accepted == 0 {
			overwritten = append(overwritten, key)
		}
	}
	return overwritten, nil
}

// newerValues returns the keys that the source has, but is not known to have written since their
// local values were stored.
func (c *replicator) newerValues(diffs map[string]difference) (keys []string) {
	floor, replaced := c.cursor.Source.Revision, !c.cursor.Replaced.IsZero()
	if replaced && floor == 0 {
		floor = cmp.Or(c.cursor.Held.After, c.holds.older)
	}

	for key, d := range diffs {
		// A key that the local cluster rejected may still have its previous value.
		mayBeRejected := !d.local && !replaced && c.cursor.Skipped > 0
		if d.source.Key != "" && (d.unordered || d.source.ModRevision <= floor && !mayBeRejected) {
			keys = append(keys, key)
		}
	}
	return keys
}

// addedKeys returns the keys that the source lacks and that were written locally, except those that
// the source is known to have deleted after that write.
func (c *replicator) addedKeys(ctx context.Context, src *source, diffs map[string]difference) ([]string, error) {
	// If the cursor does not say which keys were held, only the source's history can.
	cursor := c.cursor
	anyKey := c.holdsUnknown() && !cursor.Relist && cursor.Skipped == 0 && cursor.Leased == c.leased
	added := map[string]difference{}
	for key, d := range diffs {
		if d.source.Key == "" && (d.local || anyKey) {
			added[key] = d
		}
	}

	if len(added) > 0 && cursor.Source.Revision > 0 {
		_, err := scan(ctx, src.client, c.from, cursor.Source.Revision, func(kv sdk.KV) error {
			if key := c.localKey(kv.Key); c.includes(kv) && !added[key].unordered {
				delete(added, key)
			}
			return nil
		})
		if errors.Is(err, sdk.ErrCompacted) {
			maps.DeleteFunc(added, func(_ string, d difference) bool { return !d.local })
		} else if err != nil {
			return nil, err
		}
	}
	return slices.Collect(maps.Keys(added)), nil
}
