package ctl

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/internal/client/paging"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

// keptOn returns the expired instances of a node that lookups still served at the revision rev. It
// returns none if the user may not read them.
func keptOn(ctx context.Context, c *sdk.Client, node string, rev int64) (refs []registry.Ref, _ error) {
	all := paging.Range{Start: keyspace.Kept, End: sdk.PrefixEnd(keyspace.Kept), Limit: 1000, Rev: &rev}
	err := all.Each(ctx, c, func(kv sdk.KV) {
		ref, _ := kept.ParseKey(kv.Key)
		if r, err := kept.Decode(ref, kv.Value); err == nil && r.Instance.Node == node {
			refs = append(refs, ref)
		}
	})
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return nil, nil
	}
	return refs, err
}

// awaitRemoval waits until the leader has deleted the records of instances that were kept at the
// revision rev, because they get traffic until then. It returns the revision of the last deletion.
func (p waitFlag) awaitRemoval(
	ctx context.Context, c *sdk.Client, refs []registry.Ref, rev int64,
) (last int64, _ error) {
	if p.Duration == 0 {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, p.Duration)
	defer cancel()

	isDeletion := func(e sdk.Event) bool {
		last = max(last, e.KV.ModRevision)
		return e.Type == sdk.Delete
	}
	for _, ref := range refs {
		if err := await.Event(ctx, c, kept.Key(ref), rev, isDeletion); err != nil {
			return 0, wrapFailure(exitError, "the host is drained, but its expired instances may still get traffic: %s",
				err)
		}
	}
	return last, nil
}
