package link

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

const (
	// maxSkipped limits the number of skipped keys. More rejections indicate a general fault, so
	// replication stops.
	maxSkipped = 256
	// namedSkips is the maximum number of skipped keys that are listed in the cursor.
	namedSkips = 3
)

// notCopied is the value that is stored in place of a health record or override that the local
// cluster rejected. Readers cannot decode it, and therefore take the instance out of traffic. If
// nothing were stored, the instance would count as healthy.
var notCopied = []byte("rejected by this cluster: see muster ctl dc list")

// skippedKey is a change that the local cluster rejected. It is tried again at each heartbeat.
type skippedKey struct {
	change
	reason   string
	outdated bool // set if the key's previous value could not be removed either
}

func isTooLarge(err error) bool {
	return containsError(err, rpctypes.ErrGRPCRequestTooLarge) || err != nil && strings.Contains(err.Error(), "larger than max")
}

// rejectsKeys reports whether a write failed with err because of particular keys in it. It returns
// false if the cluster also rejects a write that changes only the cursor.
func (c *replicator) rejectsKeys(ctx context.Context, err error) bool {
	if simbug.On(simbug.ValueBlocksLink) {
		return false
	}
	if errors.Is(err, sdk.ErrNoSpace) {
		// A write that changes only the cursor may use the space reserved above the quota. This
		// write must be subject to the normal quota, so add a put in a branch that never runs.
		ordinary := sdk.OpTxn(sdk.Txn{Else: []sdk.Op{sdk.OpPut(c.acceptKey(), nil)}})
		return c.commit(ctx, []sdk.Op{ordinary}, c.cursor) == nil
	}
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return c.commit(ctx, nil, c.cursor) == nil
	}
	return isTooLarge(err)
}

// skip records that the local cluster rejected the change to a key. In the batch b, it replaces
// that change with a substitute, which deletes or invalidates the key's outdated value in the
// replica. If the substitute is unnecessary or was rejected too, skip removes the key from b.
func (c *replicator) skip(b batch, key string, cause error) error {
	s, again := c.skipped[key]
	if !again {
		if len(c.skipped) >= maxSkipped {
			return fmt.Errorf("more than %d keys were rejected by this cluster; for example, %s", maxSkipped, c.skipReason(key, b[key], cause))
		}
		s = skippedKey{change: b[key], reason: c.skipReason(key, b[key], cause)}
	}
	substitute := change{deleted: true}
	if kind, _ := c.parse(key); !s.deleted && (kind == registry.KindHealth || isOverride(kind)) {
		substitute = change{value: notCopied}
	}
	switch {
	case c.held.entries[key] == entryOf(key, substitute):
		delete(b, key)
	case again || s.deleted:
		s.outdated, s.reason = true, s.reason+"; the replica keeps an outdated value"
		delete(b, key)
	default:
		b[key] = substitute
	}
	c.skipped[key] = s
	return nil
}

func (c *replicator) skipReason(key string, ch change, cause error) string {
	reason := fmt.Sprintf("its %d bytes exceed this cluster's limit: shrink or delete it in %s, or raise --max-request-bytes here", len(ch.value), c.cfg.DC)
	switch {
	case errors.Is(cause, sdk.ErrPermissionDenied):
		reason = "the link's user may not write it: run " + c.admitCommand()
		if c.cfg.LocalName != "" {
			reason = c.withLocalTokenRemedy(errors.New("the link's identity may not write it")).Error()
		}
	case errors.Is(cause, sdk.ErrNoSpace):
		reason = fmt.Sprintf("this cluster has no space for its %d bytes: %s", len(ch.value), noSpaceRemedy)
	}
	return fmt.Sprintf("%.200q is not replicated: %s", c.sourceKey(key), reason)
}

// describeGaps records in the cursor how the replica differs from its source.
func (c *replicator) describeGaps(cursor *linkstate.Cursor) {
	cursor.Skipped, cursor.SkipReasons, cursor.Outdated = len(c.skipped), nil, 0
	for _, key := range slices.Sorted(maps.Keys(c.skipped)) {
		if len(cursor.SkipReasons) < namedSkips {
			cursor.SkipReasons = append(cursor.SkipReasons, c.skipped[key].reason)
		}
		if c.skipped[key].outdated {
			cursor.Outdated++
		}
	}
	if !c.registry {
		cursor.Outdated += len(c.holds.keys) // they include the retained keys
		return
	}
	for key := range c.retained {
		if strings.HasPrefix(key, c.counted) {
			cursor.Outdated++
		}
	}
}

// logSkipped logs the skipped keys that have not been logged yet.
func (c *replicator) logSkipped() {
	logged := map[string]bool{}
	for key, s := range c.skipped {
		logged[key] = true
		if !c.logged[key] {
			c.log.Warn("skipping a key that this cluster rejected; the other keys are still replicated", "reason", s.reason)
		}
	}
	c.logged = logged
}
