package link

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// errReleased ends a watch so that a new listing can apply the delayed deletes.
var errReleased = errors.New("the delayed deletes may now be applied")

// markReplaced records in the cursor that the source was restored or replaced. It must run before
// any key of the new source is replicated.
func (c *replicator) markReplaced(ctx context.Context, id linkstate.Identity) error {
	next := c.cursor
	id.Revision = 0
	next.Source, next.Witness, next.Relist, next.Replaced = id, linkstate.Witness{}, true, time.Now()
	c.log.Warn(next.Holding())
	return c.commit(ctx, nil, next)
}

// retainable returns the keys to keep while deletes are delayed. The argument holds the replicated
// records that the source no longer has.
//
// Overrides are never kept, because an operator cannot remove an override that no longer exists at
// the source. Drained instances are not kept either, because without their overrides they would
// receive traffic again.
func (l layout) retainable(extra batch) map[string]bool {
	keep := map[string]bool{}
	for key, record := range extra {
		switch kind, ref := l.parse(key); {
		case !l.registry, kind == registry.KindService, l.isAddress(key):
			keep[key] = true
		case kind == registry.KindInstance:
			if in, err := registry.DecodeInstance(ref, record.value); err != nil || l.drained(extra, &in) {
				continue
			}
			keep[key] = true
			health := l.localKey(ref.HealthKey())
			if _, checked := extra[health]; checked {
				keep[health] = true
			}
		}
	}
	return keep
}

// accept records in the store that an operator has approved the current source cluster. The active
// replicator, which may be another process, acts on that record.
func (c *replicator) accept(ctx context.Context) error {
	id, replaced, err := c.inspect(ctx, true)
	if err != nil {
		return permanentf("cannot inspect the source for --accept-source: %w", err)
	}
	if !replaced && c.cursor.Replaced.IsZero() {
		c.log.Warn("--accept-source has no effect, because no deletes are delayed; remove the flag, or a later restart may accept a source that has lost its data")
		return nil
	}
	value, err := json.Marshal(id)
	if err != nil {
		return err
	}
	c.log.Warn("accepting the restored or replaced source; remove --accept-source before the next start")
	_, err = c.cfg.Client.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(c.cursorKey, ">", 0)}, Then: []sdk.Op{sdk.OpPut(c.acceptKey(), value)}})
	if errors.Is(err, sdk.ErrNoSpace) {
		c.log.Warn("cannot record --accept-source because the store is full, so it applies only to this replicator; stop the other replicators, or " + noSpaceRemedy)
		c.unstored = &id
		return nil
	}
	return err
}

// released reports whether there are delayed deletes that may now be applied. The id argument
// identifies the current source cluster.
func (c *replicator) released(ctx context.Context, id linkstate.Identity) (bool, error) {
	if c.cursor.Replaced.IsZero() {
		return false, nil
	}
	if c.registry && time.Since(c.cursor.Replaced) >= linkstate.HoldDeletes {
		return true, nil
	}
	return c.accepted(ctx, id)
}

// accepted reports whether an operator has approved the given cluster as the source of replication.
func (c *replicator) accepted(ctx context.Context, id linkstate.Identity) (bool, error) {
	if c.unstored != nil && id.Continues(*c.unstored) {
		return true, nil
	}
	r, err := c.cfg.Client.Get(ctx, c.acceptKey())
	kv, found := r.First()
	var accepted linkstate.Identity
	return found && json.Unmarshal(kv.Value, &accepted) == nil && id.Continues(accepted), err
}
