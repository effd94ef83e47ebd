package registrar

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/discovery"
)

// A registrar whose lease file comes from another machine or boot may be a clone of a running host.
// It takes over an instance at another address only once the instance's registrar has gone silent.

// withoutOriginals returns the instances that this registrar may try to register. It records the others
// as conflicts.
func (a *agent) withoutOriginals(
	ctx context.Context, desired map[discovery.Ref]desiredRecord, refs []discovery.Ref,
) (allowed []discovery.Ref, err error) {
	if !a.file.copied {
		return refs, nil
	}

	for _, ref := range refs {
		original, err := a.runningOriginal(ctx, ref, desired[ref])
		if err != nil {
			return nil, err
		}
		if original == nil {
			allowed = append(allowed, ref)
			continue
		}

		a.conflicts[ref], a.holders[ref] = desired[ref].instance.State, a.owner
		reason := fmt.Sprintf("a running host with the node name %q has it at %s", a.owner, endpoints(original))
		if a.logged[ref] != reason {
			a.logged[ref] = reason
			a.logger.Warn("not registering an instance yet; if this machine is a copy, give it another node name",
				"instance", ref.String(), "reason", reason)
		}
	}
	return allowed, nil
}

// runningOriginal returns the stored instance if another machine with this node name holds it and is in
// contact with the cluster, and otherwise nil.
func (a *agent) runningOriginal(ctx context.Context, ref discovery.Ref, w desiredRecord) (*discovery.Instance, error) {
	var original *discovery.Instance
	_, canAsk := a.store.(leaseTimer)
	if _, own := a.stored[ref]; own || !canAsk {
		return original, nil
	}

	rec, earlier, err := a.earlierRecord(ctx, ref)
	elsewhere := earlier && rec.Lease != a.former.id && !sameAddresses(&rec.Instance, &w.instance)
	if elsewhere && !a.missedRenewal(ctx, rec.Lease) {
		original = &rec.Instance
	}
	return original, err
}

// settleCopy records that this machine is no clone, or has replaced its original.
func (a *agent) settleCopy(desired map[discovery.Ref]desiredRecord) {
	if a.file.copied && len(a.stored) > 0 && len(a.stored) >= len(desired) && len(a.conflicts) == 0 {
		a.file.copied = false
		a.save()
	}
}
