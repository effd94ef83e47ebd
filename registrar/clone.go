package registrar

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/internal/registry"
)

// A registrar whose lease file comes from another machine or boot may be a clone of a running host.
// It takes over an instance at another address only once the instance's registrar has gone silent.

// withoutOriginals returns the instances that this registrar may try to register. It records the others
// as conflicts.
func (a *agent) withoutOriginals(
	ctx context.Context, desired map[registry.Ref]desiredRecord, refs []registry.Ref,
) (allowed []registry.Ref, err error) {
	if !a.file.copied {
		return refs, nil
	}

	running := map[int64]bool{} // by lease
	for _, ref := range refs {
		w := desired[ref]
		rec, earlier, err := a.earlierRecord(ctx, ref)
		if err != nil {
			return nil, err
		}
		elsewhere := earlier && rec.Lease != a.former.id && !sameAddresses(&rec.Instance, &w.instance)
		if _, asked := running[rec.Lease]; elsewhere && !asked {
			running[rec.Lease] = !a.missedRenewal(ctx, rec.Lease) && !a.isLeftBehind(ctx, rec.Lease)
		}
		if !elsewhere || !running[rec.Lease] {
			allowed = append(allowed, ref)
			continue
		}

		a.conflicts[ref], a.holders[ref] = w.instance.State, a.owner
		reason := fmt.Sprintf("a running host with the node name %q has it at %s", a.owner, endpoints(&rec.Instance))
		if a.logged[ref] != reason {
			a.logged[ref] = reason
			a.logger.Warn("not registering an instance yet; if this machine is a copy, give it another node name",
				"instance", ref.String(), "reason", reason)
		}
	}
	return allowed, nil
}

// isLeftBehind reports whether the last process that held a lease is the one that wrote the lease file and
// then stopped, as before a reboot. A later process writes its epoch to one of the lease's instances.
func (a *agent) isLeftBehind(ctx context.Context, lease int64) bool {
	if lease != a.file.ended.id() {
		return false
	}
	keys, err := a.keysOf(ctx, lease)
	if err != nil {
		return false
	}

	adopted := false
	err = a.callBatch(ctx, len(keys), func(ctx context.Context) error {
		records, err := a.store.Fetch(ctx, refsOf(keys)...)
		for _, rec := range records {
			adopted = adopted || rec.Instance.Epoch > a.file.ended.Epoch
		}
		return err
	})
	return err == nil && !adopted
}

// noteStopped records in the lease file that the registrar leaves its lease behind.
func (a *agent) noteStopped() {
	if a.lease != 0 && !a.spare {
		a.stopped = true
		a.save()
	}
}

// settleCopy records that this machine is no clone, or has replaced its original.
func (a *agent) settleCopy(desired map[registry.Ref]desiredRecord) {
	if a.file.copied && len(a.stored) > 0 && len(a.stored) >= len(desired) && len(a.conflicts) == 0 {
		a.file.copied = false
		a.save()
	}
}
