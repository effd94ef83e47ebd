package link

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/linkstate"
	"github.com/musterhq/muster/sdk"
)

// errReleased ends a watch for the listing that carries out the held deletes.
var errReleased = errors.New("the held deletes are released")

// replace stores that the source has another history, before anything of that history is copied.
func (c *copier) replace(ctx context.Context, id linkstate.Identity) error {
	next := c.cursor
	id.Revision = 0
	next.Source, next.Witness, next.Relist, next.Replaced = id, linkstate.Witness{}, true, time.Now()
	c.log.Warn(next.Holding())
	return c.commit(ctx, nil, next)
}

// retainable returns the keys to keep while deletes are held, given the copy's records that the source
// lacks. Overrides are never kept, because nobody could end them. An instance that is drained is not
// kept either: it would return to traffic without its override.
func (l layout) retainable(extra batch) map[string]bool {
	keep := map[string]bool{}
	for key, record := range extra {
		switch kind, ref := l.parse(key); {
		case !l.registry, kind == discovery.KindService:
			keep[key] = true
		case kind == discovery.KindInstance:
			if in, err := discovery.DecodeInstance(ref, record.value); err != nil || l.drained(extra, &in) {
				continue
			}
			keep[key] = true
			health := l.place(ref.HealthKey())
			if _, checked := extra[health]; checked {
				keep[health] = true
			}
		}
	}
	return keep
}

// accept stores the operator's acceptance of the source as it is now. The active copier, which may be another process, acts on it.
func (c *copier) accept(ctx context.Context) error {
	id, replaced, err := c.inspect(ctx, true)
	if err != nil {
		return refuse("the source can't be accepted unseen: %w", err)
	}
	if !replaced && c.cursor.Replaced.IsZero() {
		c.log.Warn("no deletes are held back: remove --accept-source, or a restart may accept an emptied source")
		return nil
	}
	value, err := json.Marshal(id)
	if err != nil {
		return err
	}
	c.log.Warn("the source is accepted: remove --accept-source before the next start")
	_, err = c.cfg.Client.Txn(ctx, sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(c.cursorKey, ">", 0)}, Then: []sdk.Op{sdk.OpPut(c.acceptKey(), value)}})
	if errors.Is(err, sdk.ErrNoSpace) {
		c.log.Warn("the store is full, so only this copier knows that the source is accepted: stop the others, or " + makeRoom)
		c.unstored = &id
		return nil
	}
	return err
}

// released reports whether deletes are held back that may now be carried out for the source id.
func (c *copier) released(ctx context.Context, id linkstate.Identity) (bool, error) {
	if c.cursor.Replaced.IsZero() {
		return false, nil
	}
	if c.registry && time.Since(c.cursor.Replaced) >= linkstate.HoldDeletes {
		return true, nil
	}
	return c.accepted(ctx, id)
}

// accepted reports whether an operator has accepted the source id.
func (c *copier) accepted(ctx context.Context, id linkstate.Identity) (bool, error) {
	if c.unstored != nil && id.Continues(*c.unstored) {
		return true, nil
	}
	r, err := c.cfg.Client.Get(ctx, c.acceptKey())
	kv, found := r.First()
	var accepted linkstate.Identity
	return found && json.Unmarshal(kv.Value, &accepted) == nil && id.Continues(accepted), err
}
