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
func (rc *reconciler) withoutOriginals(
	ctx context.Context, desired map[registry.Ref]desiredRecord, refs []registry.Ref,
) (allowed []registry.Ref, err error) {
	if !rc.lease.file.copied {
		return refs, nil
	}

	running := map[int64]bool{} // by lease
	for _, ref := range refs {
		w := desired[ref]
		rec, earlier, err := rc.earlierRecord(ctx, ref)
		if err != nil {
			return nil, err
		}
		elsewhere := earlier && rec.Lease != rc.former.id && !sameAddresses(&rec.Instance, &w.instance)
		if _, asked := running[rec.Lease]; elsewhere && !asked {
			running[rec.Lease] = !rc.lease.missedRenewal(ctx, rec.Lease) && !rc.lease.isLeftBehind(ctx, rec.Lease)
		}
		if !elsewhere || !running[rec.Lease] {
			allowed = append(allowed, ref)
			continue
		}

		s, owner := rc.instances.edit(ref), rc.lease.owner
		s.conflict = &conflict{offered: w.instance.State, holder: owner}
		reason := fmt.Sprintf("a running host with the node name %q has it at %s", owner, endpoints(&rec.Instance))
		if s.loggedConflict != reason {
			s.loggedConflict = reason
			rc.logger.Warn("not registering an instance yet; if this machine is a copy, give it another node name",
				"instance", ref.String(), "reason", reason)
		}
	}
	return allowed, nil
}

// settleCopy records that this machine is no clone, or has replaced its original.
func (rc *reconciler) settleCopy(desired map[registry.Ref]desiredRecord) {
	if !rc.lease.file.copied {
		return
	}
	stored := len(rc.instances.stored())
	if stored > 0 && stored >= len(desired) && len(rc.instances.conflicts()) == 0 {
		rc.lease.clearCopied()
	}
}
