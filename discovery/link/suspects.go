package link

import (
	"context"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// The source marks suspect instances by their lease, but a replica's keys have no leases. The link
// therefore adds the keys of the instances to its copy of each mark.

// instanceLeases maps the keys of the source's instances to their leases.
type instanceLeases map[string]int64

// note records the lease of kv if it is an instance. A deleted key has no lease.
func (x instanceLeases) note(kv sdk.KV) {
	if kv.Lease != 0 && strings.HasPrefix(kv.Key, linkstate.Instances) {
		x[kv.Key] = kv.Lease
	} else {
		delete(x, kv.Key)
	}
}

// list adds the instances to the values of the marks, which are indexed by the lease that they mark.
func (x instanceLeases) list(marks map[int64]*sdk.KV) {
	instances := map[int64][]string{}
	for key, lease := range x {
		if marks[lease] != nil {
			instances[lease] = append(instances[lease], key)
		}
	}
	for lease, kv := range marks {
		mark := suspicion.Decode(kv.Value)
		mark.Instances = slices.Sorted(slices.Values(instances[lease]))
		kv.Value = mark.Encode()
	}
}

// isMark reports whether a key of the source marks a suspect lease of a replicated registry.
func (l layout) isMark(key string) bool {
	_, ok := registry.ParseSuspect(key)
	return ok && l.registry
}

// completeListed completes the marks in a listing of the source, which is indexed by local key.
func (c *replicator) completeListed(listed map[string]sdk.KV) {
	leases, marks := instanceLeases{}, map[int64]*sdk.KV{}
	for _, kv := range listed {
		leases.note(kv)
		if c.isMark(kv.Key) {
			lease, _ := registry.ParseSuspect(kv.Key)
			marks[lease] = &kv
		}
	}
	leases.list(marks)
	for _, kv := range marks {
		listed[c.localKey(kv.Key)] = *kv
	}
}

// completeMarks completes the marks that a revision writes. The first mark makes the follower read
// the leases of all instances, which it then keeps up to date.
func (f *follower) completeMarks(ctx context.Context, r revision) error {
	marks := map[int64]*sdk.KV{}
	for i, ev := range r.events {
		if f.leases != nil {
			f.leases.note(ev.KV)
		}
		if f.isMark(ev.KV.Key) && ev.Type != sdk.Delete {
			lease, _ := registry.ParseSuspect(ev.KV.Key)
			marks[lease] = &r.events[i].KV
		}
	}
	if len(marks) == 0 {
		return nil
	}
	if f.leases == nil {
		f.leases = instanceLeases{}
		note := func(kv sdk.KV) error { f.leases.note(kv); return nil }
		if _, err := scan(ctx, f.source, linkstate.Instances, r.number, note); err != nil {
			return err
		}
	}
	f.leases.list(marks)
	return nil
}
