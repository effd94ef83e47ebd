package sdk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/retry"
)

// resolve finds out whether a commit was applied. The commit failed with the given error, but may
// still be in flight. If it was applied, resolve returns its revision. Otherwise the error is a
// [notApplied] or an [ErrUnknownOutcome].
func (u *update) resolve(ctx context.Context, lost error) (int64, error) {
	if u.probeKey == "" {
		// The commit may have created the keys, and someone may have deleted them since. A retry
		// would then pass its comparisons and apply the change a second time.
		return 0, fmt.Errorf("sdk: cannot safely retry an update that only creates keys: %w", unknownOutcome(lost))
	}
	backoff := retry.Jittered(20*time.Millisecond, time.Second)
	for {
		rev, err := u.decide(ctx)
		switch {
		case err == nil:
			return rev, nil
		case errors.Is(err, errConflict):
			return 0, &notApplied{err}
		case !IsTransient(err) || !backoff.Wait(ctx):
			return 0, fmt.Errorf("sdk: update: %w", unknownOutcome(err))
		}
	}
}

func unknownOutcome(err error) error {
	if errors.Is(err, ErrUnknownOutcome) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
}

// decide settles the outcome of a commit whose response was lost. It returns the revision at which
// the commit was applied, or errConflict if the commit will never be applied.
func (u *update) decide(ctx context.Context) (int64, error) {
	// Retrying is safe: the commit changes u.probeKey, so at most one attempt can succeed.
	rev, err := u.commit(ctx)
	if !errors.Is(err, errConflict) {
		return rev, err
	}
	// An earlier attempt may still be in flight. The conflict does not stop it for certain: if the
	// cause is that another key was created, deleting that key would let the attempt succeed.
	// Rewrite u.probeKey, so that all delayed attempts fail.
	fence, err := u.client.Txn(ctx, Txn{
		If:   []Cmp{CmpMod(u.probeKey, "=", u.before[u.probeKey].ModRevision)},
		Then: []Op{OpPut(u.probeKey, nil, WithIgnoreValue(), WithIgnoreLease())},
	})
	if err != nil {
		return 0, err
	}
	if fence.Succeeded {
		return 0, errConflict
	}
	return u.findCommit(ctx)
}

// findCommit checks whether this update's commit made the first change to u.probeKey after the
// update read that key. If so, it returns the revision of that change. Otherwise it returns
// errConflict.
func (u *update) findCommit(ctx context.Context) (int64, error) {
	// If nothing was written after the commit, the current values show that it was applied. This
	// works even after a compaction.
	kvs, _, err := u.read(ctx, 0)
	if err != nil {
		return 0, err
	}
	now, was := kvs[u.probeKey], u.before[u.probeKey]
	if len(u.deletes) == 0 && now.CreateRevision == was.CreateRevision && now.Version == was.Version+1 && u.isCommit(kvs, now.ModRevision) {
		return now.ModRevision, u.checkStamp(kvs)
	}
	rev, err := u.nextChange(ctx)
	if err != nil {
		return 0, err
	}
	prior, _, err := u.read(ctx, rev-1)
	if err != nil {
		return 0, err
	}
	if prior[u.probeKey].ModRevision != was.ModRevision {
		return 0, ErrCompacted // the watch missed a deletion at the compacted revision
	}
	for _, key := range u.keys {
		if prior[key].ModRevision != u.before[key].ModRevision {
			return 0, errConflict // a key had changed, so the commit's comparisons failed
		}
	}
	if kvs, _, err = u.read(ctx, rev); err != nil {
		return 0, err
	}
	if !u.isCommit(kvs, rev) {
		return 0, errConflict
	}
	return rev, u.checkStamp(kvs)
}

// nextChange returns the revision of the first change of u.probeKey after u.rev. The key must have
// changed.
func (u *update) nextChange(ctx context.Context) (int64, error) {
	if _, err := u.client.Get(ctx, u.probeKey, WithRev(u.rev), WithCountOnly()); err != nil {
		return 0, err // for example, u.rev was compacted
	}
	ctx, cancel := u.client.conn.withDefaultTimeout(ctx)
	defer cancel()
	for batch, err := range u.client.Watch(ctx, u.probeKey, WithRev(u.rev+1)) {
		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return 0, err
		}
		if len(batch.Events) > 0 {
			return batch.Events[0].KV.ModRevision, nil
		}
	}
	return 0, fmt.Errorf("%w: timed out reading the past revisions of key %q", ErrUnavailable, u.probeKey)
}

// isCommit reports whether kvs contains all the changes of this update's commit. The keys that the
// commit puts must have the mod revision rev.
func (u *update) isCommit(kvs map[string]stampedKV, rev int64) bool {
	for key, value := range u.puts {
		if kv := kvs[key]; kv.ModRevision != rev || !bytes.Equal(kv.Value, value) || kv.Lease != u.before[key].Lease {
			return false
		}
	}
	for _, key := range u.deletes {
		if _, exists := kvs[key]; exists {
			return false
		}
	}
	return true
}

// A stampedKV is a key with the origin that members store for its last write; see
// core/machine.Origin.
type stampedKV struct {
	KV
	stamp int64
}

// newStamp returns a random origin. Its low four bits are zero, so it names no action of the v2 API.
func newStamp() int64 { return (rand.Int64N(1<<58) + 1) << 4 }

func (u *update) stampedPut(key string, value []byte, opts ...Option) Op {
	op := OpPut(key, value, opts...)
	// An origin would turn a key that ends in a slash into a directory of the v2 API.
	if op.err == nil && !strings.HasSuffix(key, "/") {
		pbwire.SetOrigin(op.req.GetRequestPut(), u.stamp)
	}
	return op
}

// checkStamp tells who wrote kvs, which hold this update's change. It returns nil if the commit
// did, errConflict if another update did, and otherwise another error.
func (u *update) checkStamp(kvs map[string]stampedKV) error {
	for key := range u.puts {
		switch kvs[key].stamp {
		case 0:
		case u.stamp:
			return nil
		default:
			return errConflict
		}
	}
	return errors.New("the keys were changed as intended, but possibly by another client or a lease expiry")
}
