package registry

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// BeginNodeMaintenance switches on the maintenance of a node, as Consul's API does. It lasts for
// MaxOverride, and replaces no drain. If the author has already begun one, that keeps its reason.
// The result is a revision at which the node is in maintenance.
func BeginNodeMaintenance(ctx context.Context, op Operator, node, by, reason string) (rev int64, err error) {
	o := Override{Admin: AdminMaintenance, By: by, Reason: reason}
	if err := o.Validate(); err != nil {
		return 0, err
	}
	err = updateOverride(ctx, op, NodeOverrideKey(node), func(s storedOverride) error {
		begun := s.parts.withAdmin(AdminMaintenance).live(s.at)
		rev = s.kv.ModRevision
		if len(begun.by(by)) > 0 {
			return nil
		}
		o.UntilUnix = s.at.Add(MaxOverride).Unix()
		d, err := s.replace(ctx, op, s.parts.plus(o))
		if errors.Is(err, sdk.ErrPermissionDenied) && len(begun) > 0 {
			return nil // an enrolled host can neither add to an operator's maintenance nor end it
		}
		rev = d.Rev
		return err
	})
	if errors.Is(err, sdk.ErrNoSpace) {
		return removeDrainedNode(ctx, op, node, err)
	}
	return rev, err
}

// EndNodeMaintenance ends the author's maintenance of a node, or else that of all authors. It ends
// no drain. The result is a revision at which the maintenance is over, or 0.
func EndNodeMaintenance(ctx context.Context, op Operator, node, by string) (rev int64, err error) {
	err = updateOverride(ctx, op, NodeOverrideKey(node), func(s storedOverride) error {
		chosen := s.parts.withAdmin(AdminMaintenance)
		if own := chosen.by(by); len(own) > 0 {
			chosen = own
		}
		rev = s.kv.ModRevision
		if len(chosen) == 0 {
			return nil
		}
		r, err := s.end(ctx, op, chosen, keyspace.NodeNotes+node, Note{Did: DidResume, By: by})
		rev = r.Rev
		return err
	})
	return rev, err
}
