package link

import (
	"context"
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

const noSpaceRemedy = "compact the store's history, delete keys or raise --quota-backend-bytes"

// shed is used when the local store is full. A full store accepts no new records, so failures and
// drains can be replicated only as deletes. shed therefore deletes the replicated instances that,
// according to the source's listing, should get no traffic.
//
// It leaves the cursor's checksum unchanged. The next replicator then finds a mismatch and lists
// the source again.
func (c *replicator) shed(ctx context.Context, listed batch) error {
	unusable := batch{}
	for key := range c.held.entries {
		if kind, ref := c.parse(key); kind == registry.KindInstance && !c.serves(listed, ref) {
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
		for _, key := range keys[:len(ops)] {
			c.record(key, unusable[key], 0)
		}
		keys = keys[len(ops):]
	}
	if len(unusable) > 0 {
		c.log.Warn("the store is full; deleted instances from the replica because they are deregistered, failing or draining at the source", "instances", len(unusable))
	}
	return nil
}

// serves reports whether the instance exists, is healthy and is not drained. It looks only at the
// given records, which are indexed by their keys in the local store.
func (l layout) serves(records batch, ref registry.Ref) bool {
	in, err := registry.DecodeInstance(ref, records[l.localKey(ref.InstanceKey())].value)
	if err != nil || in.State == registry.StateStarting || l.drained(records, &in) {
		return false
	}
	record, checked := records[l.localKey(ref.HealthKey())]
	health, err := registry.DecodeHealth(ref, record.value)
	return !checked || err == nil && health.Status.Serving()
}

// drained reports whether the instance is taken out of traffic by its own state or by an override
// in records.
func (l layout) drained(records batch, in *registry.Instance) bool {
	for _, key := range []string{in.Ref().OverrideKey(), registry.NodeOverrideKey(in.Node)} {
		if record, ok := records[l.localKey(key)]; ok {
			// Ignore the error, because DecodeOverride sets Admin for an undecodable override too.
			if o, _ := registry.DecodeOverride(in.Ref(), record.value); o.Admin != "" {
				return true
			}
		}
	}
	return in.State == registry.StateDraining
}
