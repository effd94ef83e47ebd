package link

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sort"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// A difference is a key of the replica that the source lacks, or has with another value.
type difference struct {
	source sdk.KV // zero if the source lacks the key
	rev    int64  // the local revision of the key's last change
	local  bool   // the key was written locally, or was already held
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
// batch makes the replica equal to wanted, the source's listing. holdOlder returns the local
// changes that remain to be overwritten, and that may be newer than the source's.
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
			diffs[key] = difference{source: wanted[key], rev: rev, local: edited[key] || was.Covers(rev)}
		}
	}

	keep, err := c.newerValues(ctx, src, diffs)
	if err != nil {
		return nil, src.explain(err)
	}
	added, err := c.addedKeys(ctx, src, diffs)
	if err != nil {
		return nil, src.explain(err)
	}

	c.holds.keys, c.holds.seen = map[string]hold{}, c.held.loaded
	for _, key := range slices.Concat(keep, added) {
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
		d, differs := diffs[key]
		unordered := d.local && (!was.Covers(d.rev) || d.rev > was.Seen)
		if (differs && unordered) || (edited[key] && !c.held.has(key) && c.holds.accepted == 0) {
			overwritten = append(overwritten, key)
		}
	}
	return overwritten, nil
}

// newerValues returns the keys that the source has, but has not written since their local values
// were stored.
func (c *replicator) newerValues(ctx context.Context, src *source, diffs map[string]difference) ([]string, error) {
	floor, replaced := c.cursor.Source.Revision, !c.cursor.Replaced.IsZero()
	justReplaced := replaced && floor == 0
	if justReplaced {
		floor = cmp.Or(c.cursor.Held.After, c.holds.older)
	}

	var keys, conflicts []string
	for key, d := range diffs {
		switch {
		case d.source.Key == "":
		case d.local && c.cursor.Heard.IsZero():
			keys = append(keys, key)
		case d.source.ModRevision <= floor:
			// A key that the local cluster rejected may still have its previous value.
			if d.local || replaced || c.cursor.Skipped == 0 {
				keys = append(keys, key)
			}
		case d.local && justReplaced:
			conflicts = append(conflicts, key)
		}
	}

	// A backup may have changes that never reached the replica. They are older than a local write
	// after the source's loss. A restore compacts them, which tells them from later changes.
	revOf := func(key string) int64 { return diffs[key].source.ModRevision }
	slices.SortFunc(conflicts, func(x, y string) int { return cmp.Compare(revOf(x), revOf(y)) })
	var failure error
	restored := sort.Search(len(conflicts), func(i int) bool {
		_, err := src.client.Get(ctx, c.from, sdk.WithRev(revOf(conflicts[i])), sdk.WithCountOnly())
		if errors.Is(err, sdk.ErrCompacted) {
			return false
		}
		failure = cmp.Or(failure, err)
		return true
	})
	return append(keys, conflicts[:restored]...), failure
}

// addedKeys returns the keys that the source lacks and that were written locally, except those that
// the source is known to have deleted since the cursor's revision.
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
			if c.includes(kv) {
				delete(added, c.localKey(kv.Key))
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
