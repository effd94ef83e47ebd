package registrar

import (
	"context"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// ProvideDrains installs the function that reports whether an operator has drained an instance of
// this host. Alias checks need it, because the registrar does not read overrides. It must return in
// time for the check even if the cluster is unreachable.
func (r *Registrar) ProvideDrains(isDrained func(context.Context, registry.Ref) bool) {
	r.isDrained.Store(&isDrained)
}

// isOutOnPurpose reports whether s drains itself or has been drained.
func (r *Registrar) isOutOnPurpose(ctx context.Context, s *Service) bool {
	isDrained, ref := r.isDrained.Load(), r.reconciler.copies.stored(s.Instance.Ref())
	return s.Instance.State == registry.StateDraining || isDrained != nil && (*isDrained)(ctx, ref)
}

// followsDrain reports whether all targets of one of the node's alias checks are drained.
func followsDrain(checks []NodeCheck) bool {
	return slices.ContainsFunc(checks, func(c NodeCheck) bool { return c.State.Drained })
}

// followDrain drains w along with the targets of an alias check, unless it is already draining.
func (w *desiredRecord) followDrain() {
	if w.instance.State != registry.StateDraining {
		w.instance.State, w.instance.FollowsDrain = registry.StateDraining, true
	}
}
