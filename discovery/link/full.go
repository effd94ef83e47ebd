package link

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/reserve"
	"github.com/musterhq/muster/sdk"
)

const noSpaceRemedy = "compact the store's history, delete keys or raise --quota-backend-bytes"

// newSession returns the session for the lock. If the store is full, it uses a lease ID that may be
// granted from the space reserved above the quota.
func (c *replicator) newSession(ctx context.Context) (*sdk.Session, error) {
	session, err := sdk.NewSession(ctx, c.cfg.Client, sdk.WithTTL(lockTTL))
	if !errors.Is(err, sdk.ErrNoSpace) {
		return session, err
	}
	grant := &pb.LeaseGrantRequest{ID: reserve.LeaseID(rand.Uint32()), TTL: int64(lockTTL / time.Second)}
	if _, err := pb.NewLeaseClient(c.cfg.Client.Conn()).LeaseGrant(ctx, grant); err != nil {
		return nil, c.explainLocal("locking", err)
	}
	return sdk.NewSession(ctx, c.cfg.Client, sdk.WithTTL(lockTTL), sdk.WithSessionLease(grant.GetID()))
}

// shed deletes the replicated instances that get no traffic according to the source's listing. A
// full store accepts no new records, so failures and drains can only be replicated as deletes. shed
// leaves the cursor's checksum unchanged, so the next replicator finds a mismatch and lists the
// source again.
func (c *replicator) shed(ctx context.Context, listed batch) error {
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
		for _, key := range keys[:len(ops)] {
			c.record(key, unusable[key])
		}
		keys = keys[len(ops):]
	}
	if len(unusable) > 0 {
		c.log.Warn("the store is full; deleted instances from the replica because they are deregistered, failing or draining at the source", "instances", len(unusable))
	}
	return nil
}

// serves reports whether, according to records, the instance exists, is healthy and is not drained.
// records is indexed by local key.
func (l layout) serves(records batch, ref discovery.Ref) bool {
	in, err := discovery.DecodeInstance(ref, records[l.localKey(ref.InstanceKey())].value)
	if err != nil || in.State == discovery.StateStarting || l.drained(records, &in) {
		return false
	}
	record, checked := records[l.localKey(ref.HealthKey())]
	health, err := discovery.DecodeHealth(ref, record.value)
	return !checked || err == nil && health.Status.Serving()
}

// drained reports whether the instance is taken out of traffic by its own state or by an override
// in records.
func (l layout) drained(records batch, in *discovery.Instance) bool {
	for _, key := range []string{in.Ref().OverrideKey(), discovery.NodeOverrideKey(in.Node)} {
		if record, ok := records[l.localKey(key)]; ok {
			// Ignore the error, because DecodeOverride sets Admin for an undecodable override too.
			if o, _ := discovery.DecodeOverride(in.Ref(), record.value); o.Admin != "" {
				return true
			}
		}
	}
	return in.State == discovery.StateDraining
}
