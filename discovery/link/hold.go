package link

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// concurrent is how long after a local write was found the source's changes still replace it,
// although their order is unknown. It covers the round trip of the probe that orders them.
const concurrent = time.Second

// A hold is a plain key that keeps its local value, because the source's may be older.
type hold struct {
	source entry // what the source has
	// found is when the link found a local write that followed the loading of the replica. It is zero
	// for the other holds.
	found time.Time
}

// holds is the state of the held keys. The replicator builds it anew on each connection.
type holds struct {
	keys     map[string]hold // nil for the registry, and until the replica has been compared
	named    []string        // the keys that the cursor names
	spans    [][2]int64      // the value of Held.Spans; nil if it must be computed again
	older    int64           // a source revision that was read before the replica was loaded
	accepted int64           // while a listing applies --accept-source, the local revision of that decision
}

// hold keeps the local value of a key.
func (c *replicator) hold(key string, h hold) {
	c.holds.keys[key], c.holds.spans = h, nil
	if !c.loggedHolds[key] {
		c.loggedHolds[key] = true
		c.log.Warn("holding a key, because the source's data may be older; see 'muster ctl dc list'", "key", key)
	}
}

// unhold lets a key follow the source again.
func (c *replicator) unhold(key string) {
	delete(c.holds.keys, key)
	if c.loggedHolds[key] {
		delete(c.loggedHolds, key)
		c.log.Info("a held key follows the source again", "key", key)
	}
}

// applyHolds removes the changes from b that may be older than a local write. The other changes end
// the holds of their keys.
func (c *replicator) applyHolds(b batch, keys []string) (remaining []string) {
	return slices.DeleteFunc(keys, func(key string) bool {
		h, held := c.holds.keys[key]
		if !held || c.retained[key] { // the source has deleted a retained key after this change
			return false
		}
		h.source = entryOf(key, b[key])
		switch ch := b[key]; {
		case h.found.IsZero(), c.held.revs[key] <= c.cursor.Held.Seen, h.source == c.held.entries[key]:
		case ch.rev > c.holds.older && ch.arrived.Sub(h.found) < concurrent:
			c.noteOverwritten(key)
		default:
			c.holds.keys[key] = h
			delete(b, key)
			return true
		}
		c.unhold(key)
		return false
	})
}

// withoutLocalWrites returns u as if the held keys followed the source, so that a local write cannot
// stop replication by exceeding a limit.
func (c *replicator) withoutLocalWrites(u usage) usage {
	for key, h := range c.holds.keys {
		if !c.retained[key] {
			u.replace(c.counted, key, c.held.entries[key], h.source)
		}
	}
	return u
}

// describeHolds records the held keys in the cursor, unless they are not known yet.
func (c *replicator) describeHolds(cursor *linkstate.Cursor) {
	h := &c.holds
	if h.keys == nil {
		return
	}

	h.named = slices.DeleteFunc(h.named, func(key string) bool {
		_, held := h.keys[key]
		return !held
	})
	if n := min(len(h.keys), linkstate.NamedHolds); len(h.named) < n {
		h.named = slices.Clone(slices.Sorted(maps.Keys(h.keys))[:n])
	}
	if h.spans == nil || len(h.keys) == 0 {
		var revs []int64
		for key := range h.keys {
			revs = append(revs, c.held.revs[key])
		}
		h.spans = linkstate.SpansOf(revs)
	}

	held := linkstate.Held{Version: linkstate.HeldVersion, Count: len(h.keys), Spans: h.spans, Seen: cursor.Held.Seen}
	for _, key := range h.named {
		held.Keys = append(held.Keys, fmt.Sprintf("%.200q", key))
	}
	if cursor.Source.Revision == 0 {
		held.After = cursor.Held.After
	}
	cursor.Held = held
}

// changedSince is a store that returns only the keys that changed after a revision.
type changedSince struct {
	client *sdk.Client
	rev    int64
}

func (s changedSince) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	return s.client.Get(ctx, key, append(opts, sdk.WithMinModRev(s.rev+1))...)
}

// holdLocalWrites holds the keys that others have written since the replica was last read.
func (c *replicator) holdLocalWrites(ctx context.Context) error {
	rev, err := scan(ctx, changedSince{c.cfg.Client, c.held.loaded}, c.to, 0, func(kv sdk.KV) error {
		if kv.ModRevision == c.held.revs[kv.Key] {
			return nil
		}
		h, held := c.holds.keys[kv.Key]
		if s, skipped := c.skipped[kv.Key]; skipped {
			h.source = entryOf(kv.Key, s.change)
			delete(c.skipped, kv.Key)
		} else if !held {
			h.source = c.held.entries[kv.Key]
		}

		c.record(kv.Key, change{value: kv.Value}, kv.ModRevision)
		h.found = time.Now()
		if h.source == c.held.entries[kv.Key] {
			c.unhold(kv.Key)
		} else {
			c.hold(kv.Key, h)
		}
		return nil
	})
	if err != nil {
		return c.explainLocal("reading", err)
	}
	c.held.loaded, c.cursor.Written = rev, rev
	return nil
}

// unwritten returns a comparison that fails if one of the keys may have been written since the
// replica was last read. It returns none unless such a write would be newer than a change in b.
func (c *replicator) unwritten(b batch, keys []string) []sdk.Cmp {
	if c.registry || !slices.ContainsFunc(keys, func(key string) bool { return b[key].rev <= c.holds.older }) {
		return nil
	}
	shorten := func(key string) string { return key[:min(len(key), len(c.to)+maxWitnessKey)] }
	first, last := shorten(slices.Min(keys)), shorten(slices.Max(keys))
	return []sdk.Cmp{sdk.CmpMod(first, "<", c.held.loaded+1).WithRange(sdk.PrefixEnd(last))}
}

// watchReplica sends the changes of the replica after the revision rev to out.
func (c *replicator) watchReplica(ctx context.Context, rev int64, out chan<- []sdk.Event) error {
	for r, err := range c.cfg.Client.Watch(ctx, c.to, sdk.WithPrefix(), sdk.WithRev(rev+1), sdk.WithFragment()) {
		if err != nil {
			return c.explainLocal("watching", err)
		}
		select {
		case out <- r.Events:
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// noteLocal notes the changes of the replica that the link may not have made.
func (f *follower) noteLocal(events []sdk.Event) {
	for _, ev := range events {
		_, held := f.holds.keys[ev.KV.Key]
		switch {
		case ev.KV.ModRevision <= f.held.revs[ev.KV.Key]:
		case ev.Type != sdk.Delete:
			f.written = true
		case held:
			f.heldDeleted = true
		}
	}
}

// checkLocal acts on the changes that noteLocal has noted.
func (f *follower) checkLocal(ctx context.Context) error {
	if !f.written && !f.heldDeleted {
		return nil
	}
	if err := f.flush(ctx); err != nil {
		return err
	}
	if f.heldDeleted {
		return errReleased
	}
	f.written, f.dirty = false, true
	return f.holdLocalWrites(ctx)
}
