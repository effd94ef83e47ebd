package link

import (
	"context"
	"maps"
	"slices"

	"github.com/musterhq/muster/discovery"
)

const makeRoom = "compact its history, delete keys or raise --quota-backend-bytes"

// shed deletes the copy's instances that get no traffic in the source, given the source's listing.
// A full store accepts only deletes, so this is how failures and drains reach it. The cursor can't
// be written, so the copy becomes stale, and its checksum makes the next copier list again.
func (c *copier) shed(ctx context.Context, listed batch) error {
	unusable := batch{}
	for key := range c.held.entries {
		if kind, ref := c.parse(key); kind == discovery.KindInstance && !c.serves(listed, ref) {
			if _, there := listed[key]; there || !c.retained[key] {
				unusable[key] = change{deleted: true}
			}
		}
	}
	for keys := slices.Sorted(maps.Keys(unusable)); len(keys) > 0; {
		ops := c.limits.head(unusable, keys)
		if _, err := c.transact(ctx, c.nest(ops)); err != nil {
			return err
		}
		keys = keys[len(ops):]
	}
	if len(unusable) > 0 {
		c.log.Warn("the store is full: instances that left, fail or drain were deleted from the copy", "instances", len(unusable))
	}
	return nil
}

// serves reports whether records, by their keys in the copy, have an instance that is healthy and
// not drained.
func (l layout) serves(records batch, ref discovery.Ref) bool {
	in, err := discovery.DecodeInstance(ref, records[l.place(ref.InstanceKey())].value)
	if err != nil || in.State == discovery.StateStarting || l.drained(records, &in) {
		return false
	}
	record, checked := records[l.place(ref.HealthKey())]
	health, err := discovery.DecodeHealth(ref, record.value)
	return !checked || err == nil && health.Status.Serving()
}

// drained reports whether the instance itself, or an override in records, takes it out of traffic.
func (l layout) drained(records batch, in *discovery.Instance) bool {
	for _, key := range []string{in.Ref().OverrideKey(), discovery.NodeOverrideKey(in.Node)} {
		if record, ok := records[l.place(key)]; ok {
			if o, _ := discovery.DecodeOverride(in.Ref(), record.value); o.Admin != "" { // set after an error too
				return true
			}
		}
	}
	return in.State == discovery.StateDraining
}
