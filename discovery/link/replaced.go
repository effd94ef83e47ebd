package link

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// errReleased ends a watch so that a new listing can apply the delayed changes.
var errReleased = errors.New("the delayed changes may now be applied")

// markReplaced records in the cursor that the source was restored or replaced. It must run before
// any key of the new source is replicated.
func (c *replicator) markReplaced(ctx context.Context, id linkstate.Identity) error {
	next := c.cursor
	// A restore keeps the revisions of the backup's keys, so those above the replica's are newer. The
	// revisions of an unrelated cluster say nothing.
	copied := cmp.Or(next.Source.Revision, next.Held.After)
	next.Held.After = id.Revision
	if copied > 0 && sameLineage(id.History, next.Source.History) {
		next.Held.After = min(copied, id.Revision)
	}
	if c.registry {
		next.Held = linkstate.Held{}
	}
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
	reported := !c.cursor.Replaced.IsZero() || c.cursor.Held.Count > 0
	unreported := replaced
	if replaced {
		reported = strings.Contains(c.cursor.Error, errNotSuccessor.Error())
	} else if !reported && !c.registry {
		if unreported, err = c.load(ctx, func(sdk.KV) {}); err != nil {
			return err
		}
	}
	switch {
	case !reported && !unreported:
		c.log.Warn("--accept-source has no effect, because this replica holds nothing; remove the flag")
		return nil
	case c.cursor.Accepting:
		// The flag was probably left in a unit file, so nobody has approved what it would accept.
		c.log.Warn("ignoring --accept-source, because the link's last active process had it too; to accept what " +
			"'muster ctl dc list' now reports, restart the link without the flag, and then start it once with it")
		return nil
	}
	value, err := json.Marshal(id)
	if err != nil {
		return err
	}
	c.log.Warn("accepting the source's data; remove --accept-source before the next start")
	_, err = c.cfg.Client.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(c.cursorKey, ">", 0)}, Then: []sdk.Op{sdk.OpPut(c.acceptKey(), value)}})
	if errors.Is(err, sdk.ErrNoSpace) {
		c.log.Warn("cannot record --accept-source because the store is full, so it applies only to this replicator; stop the other replicators, or " + noSpaceRemedy)
		c.unstored, c.unstoredAt = &id, c.local.Revision
		return nil
	}
	return err
}

// released returns the local revision up to which the delayed changes may now be applied, or 0. The
// id argument identifies the current source cluster.
func (c *replicator) released(ctx context.Context, id linkstate.Identity) (int64, error) {
	switch {
	case c.registry && c.cursor.Replaced.IsZero():
		return 0, nil
	case c.registry && time.Since(c.cursor.Replaced) >= linkstate.HoldDeletes:
		return math.MaxInt64, nil
	}
	return c.acceptedAt(ctx, id)
}

// acceptedAt returns the local revision at which an operator approved the given cluster as the
// source of replication, or 0.
func (c *replicator) acceptedAt(ctx context.Context, id linkstate.Identity) (int64, error) {
	if c.unstored != nil && id.Continues(*c.unstored) {
		return c.unstoredAt, nil
	}
	r, err := c.cfg.Client.Get(ctx, c.acceptKey())
	var accepted linkstate.Identity
	if kv, found := r.First(); found && json.Unmarshal(kv.Value, &accepted) == nil && id.Continues(accepted) {
		return kv.ModRevision, nil
	}
	return 0, err
}
